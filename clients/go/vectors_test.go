package clusterkit

import (
	"encoding/hex"
	"encoding/json"
	"os"
	"testing"
	"time"
)

func readVectors[T any](t *testing.T, name string) []T {
	t.Helper()
	text, err := os.ReadFile("../../proto/vectors/" + name)
	if err != nil {
		t.Fatal(err)
	}
	var file struct{ Cases []T }
	if err := json.Unmarshal(text, &file); err != nil || len(file.Cases) == 0 {
		t.Fatalf("%s has no cases: %v", name, err)
	}
	return file.Cases
}

func TestKeysAreInThePartitionsOfTheVectors(t *testing.T) {
	type vector struct {
		Text       string `json:"key_utf8"`
		Hex        string `json:"key_hex"`
		Partitions map[int]map[string]int
	}
	for _, v := range readVectors[vector](t, "key_hash.json") {
		bytes, _ := hex.DecodeString(v.Hex)
		key := v.Text + string(bytes)
		for count, want := range v.Partitions {
			for name, hash := range keyHashes {
				if got := hash.partition(key, count); got != want[name] {
					t.Errorf("%s of %q with %d partitions = %d, want %d", name, key, count, got, want[name])
				}
			}
		}
	}
}

func TestBackoffMatchesTheVectors(t *testing.T) {
	type vector struct {
		Earlier int
		Random  float64
		DelayMS float64 `json:"delay_ms"`
	}
	for _, v := range readVectors[vector](t, "backoff.json") {
		if got := backoff(v.Earlier, v.Random); got != time.Duration(v.DelayMS*1e6) {
			t.Errorf("backoff = %v, want %+v", got, v)
		}
	}
}
