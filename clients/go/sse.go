package clusterkit

import (
	"bufio"
	"cmp"
	"io"
	"strings"
)

// sseEvent is a server-sent event (WHATWG HTML Living Standard, section 9.2). Either field may be empty.
type sseEvent struct{ id, data string }

type sseParser struct{ lines *bufio.Scanner }

func newSSEParser(stream io.Reader) sseParser {
	lines := bufio.NewScanner(stream)
	lines.Buffer(nil, eventBytesMax)
	return sseParser{lines}
}

// next returns the next complete event. The error is io.EOF at the end, and bufio.ErrTooLong for an oversized event.
func (p sseParser) next() (sseEvent, error) {
	var id string
	var data []byte
	for p.lines.Scan() {
		line := p.lines.Text()
		name, value, _ := strings.Cut(line, ":")
		value = strings.TrimPrefix(value, " ")
		switch {
		case line == "" && (id != "" || data != nil):
			return sseEvent{id, strings.TrimSuffix(string(data), "\n")}, nil
		case name == "id":
			id = value
		case name == "data":
			if data = append(append(data, value...), '\n'); len(data) > eventBytesMax {
				return sseEvent{}, bufio.ErrTooLong
			}
		}
	}
	return sseEvent{}, cmp.Or(p.lines.Err(), io.EOF)
}
