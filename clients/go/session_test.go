package clusterkit

import (
	"errors"
	"testing"
	"testing/synctest"
)

func TestWaitingWritesGetNumbersInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var pool sessionPool
		// A failed claim must not keep its place.
		_, err := pool.claim(t.Context(), func() (string, error) { return "", errors.New("refused") })
		expect(t, "failed", err != nil, true)

		const inUse = sessionWindow * sessionsPerPartitionMax
		numbers := make([]*requestNumber, inUse+sessionWindow)
		for i := range numbers {
			go func() { numbers[i], _ = pool.claim(t.Context(), func() (string, error) { return "1.1", nil }) }()
			synctest.Wait()
		}
		for i := range sessionWindow {
			numbers[i].release(false)
			synctest.Wait()
			if numbers[inUse+i] == nil {
				t.Fatalf("waiting write %d was overtaken", i)
			}
		}
	})
}
