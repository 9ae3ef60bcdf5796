package clusterkit

import (
	"bufio"
	"encoding/hex"
	"encoding/json"
	"errors"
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

func TestLargeFloatsAreNotWrittenAsIntegers(t *testing.T) {
	text, _ := json.Marshal(Properties{"f": 1e19, "g": float32(1 << 63)})
	expect(t, "JSON", string(text), `{"f":1e+19,"g":9.223372e+18}`)
}

func TestMarkupIsNotEscapedInRequests(t *testing.T) {
	request := (&call{header: map[string]string{}}).withJSON([]GraphOperation{CreateNode("a", Properties{"p": "<&>"})})
	expect(t, "body", string(request.body), `[{"create_node":{"id":"a","properties":{"p":"<&>"}}}]`)
}

type hexText string

func (h hexText) MarshalText() ([]byte, error) { return hex.AppendEncode(nil, []byte(h)), nil }

func TestStringsThatAreNotUTF8AreRefused(t *testing.T) {
	bodies := []any{
		JobSpec{IdempotencyKey: "\x80"}.toWire(),
		[]wireJobSpec{JobSpec{Headers: map[string]string{"\x80": ""}}.toWire()},
		map[string]any{"operations": []GraphOperation{DeleteNode("\xff")}},
		CreateNode("a", Properties{"list": []string{"\xff"}}),
	}
	for _, body := range bodies {
		err := scope{}.newCall(writeCall, "POST", "/", "").withJSON(body).err
		expect(t, "refused", errors.Is(err, ErrInvalidArgument), true)
	}
	valid := []any{JobSpec{Payload: []byte{0xff}, Group: "\ufffd"}.toWire(), hexText("\xff")}
	expect(t, "error", scope{}.newCall(writeCall, "POST", "/", "").withJSON(valid).err, nil)
}

func TestBytesStayBytesInTypedSlicesAndMaps(t *testing.T) {
	filters := []map[CID]any{{"values": [][]byte{{0, 1}}}}
	text, _ := json.Marshal(Properties{"a": filters, "b": json.RawMessage("[1]"), "c": []int(nil)})
	expect(t, "JSON", string(text), `{"a":[{"values":[{"/":{"bytes":"AAE"}}]}],"b":[1],"c":null}`)
}

func TestAnEmptyCIDDoesNotRemoveTheCondition(t *testing.T) {
	text, _ := json.Marshal(DeleteNode("a").Expect(""))
	expect(t, "JSON", string(text), `{"delete_node":{"id":"a","expect":""}}`)
}

func TestAnEmptyValueIsWrittenInABatch(t *testing.T) {
	text, _ := json.Marshal([]batchOperation{{"put", newWireKey("a"), nonNil(nil)}, {"get", newWireKey("a"), nil}})
	expect(t, "JSON", string(text), `[{"op":"put","key":"a","value_base64":""},{"op":"get","key":"a"}]`)
}

type secret string

func (*secret) MarshalText() ([]byte, error) { return []byte("***"), nil }

func TestNamedTypesAreLeftToEncodingJSON(t *testing.T) {
	text, _ := json.Marshal(Properties{"a": []secret{"password"}})
	expect(t, "JSON", string(text), `{"a":["***"]}`)
	type tree map[string]tree
	cycle := tree{}
	cycle["a"] = cycle
	_, err := json.Marshal(Properties{"a": cycle})
	expect(t, "refused", err != nil, true)
}
