package clusterkit

import (
	"cmp"
	"time"
	"unicode/utf8"
)

// wireKey is a key in JSON: as text if it is UTF-8, and otherwise in base64.
type wireKey struct {
	Text  string `json:"key,omitempty"`
	Bytes []byte `json:"key_base64,omitempty"`
}

func newWireKey(key string) wireKey {
	if utf8.ValidString(key) {
		return wireKey{Text: key}
	}
	return wireKey{Bytes: []byte(key)}
}

func (k wireKey) key() string { return cmp.Or(k.Text, string(k.Bytes)) }

// wireEntry is an entry in the JSON of batches, scans and watches.
type wireEntry struct {
	wireKey
	Value     []byte `json:"value_base64"`
	Version   Version
	ExpiresAt time.Time `json:"expires_at"`
}

func (e wireEntry) toEntry(key string) Entry { return Entry{key, e.Value, e.Version, e.ExpiresAt} }

// nonNil keeps empty bytes from being written as null.
func nonNil(bytes []byte) []byte {
	if bytes == nil {
		return []byte{}
	}
	return bytes
}
