package clusterkit

import (
	"bufio"
	"encoding/json"
	"io"
	"math"
	"reflect"
	"strings"
	"testing"
	"testing/iotest"
)

func TestEventsAreParsedHoweverTheirBytesArrive(t *testing.T) {
	text := ": hello\nid: 5:1:3\nretry: 9\n\n:\n\nevent: put\ndata: a\ndata:b\r\nid:5:2:3\r\n\r\ndata: cut off\n"
	for _, stream := range []io.Reader{strings.NewReader(text), iotest.OneByteReader(strings.NewReader(text))} {
		parser := newSSEParser(stream)
		for _, want := range []sseEvent{{"5:1:3", ""}, {"5:2:3", "a\nb"}} {
			got, _ := parser.next()
			expect(t, "event", got, want)
		}
		_, err := parser.next()
		expect(t, "end", err, io.EOF)
	}
}

func TestOversizedEventsAreRefused(t *testing.T) {
	for _, part := range []string{"x", "data: x\n"} {
		_, err := newSSEParser(strings.NewReader(strings.Repeat(part, eventBytesMax+1))).next()
		expect(t, "error", err, bufio.ErrTooLong)
	}
}

func TestPropertiesKeepTheirTypes(t *testing.T) {
	list := []any{1.5, nil, []byte{0, 1}, map[string]any{"a": CID("b")}}
	want := Properties{"int": int64(math.MaxInt64), "list": list}
	text, _ := json.Marshal(want)
	var got Properties
	if err := json.Unmarshal(text, &got); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("%s is read as %v, %v", text, got, err)
	}
}
