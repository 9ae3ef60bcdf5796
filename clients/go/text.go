package clusterkit

import (
	"cmp"
	"crypto/rand"
	"encoding"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"
)

func isAlphanumeric(c byte) bool {
	return 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9'
}

// isHeaderWord reports whether text consists of visible ASCII characters, and has at least one.
func isHeaderWord(text string) bool {
	return text != "" && !strings.ContainsFunc(text, func(r rune) bool { return r <= ' ' || r > '~' })
}

var (
	ownPackage    = reflect.TypeFor[Client]().PkgPath()
	jsonMarshaler = reflect.TypeFor[json.Marshaler]()
	textMarshaler = reflect.TypeFor[encoding.TextMarshaler]()
)

// checkUTF8 refuses strings that aren't UTF-8. encoding/json replaces their invalid bytes, so different ids would become
// the same. The structs of other packages aren't checked, because they may hold anything in fields that aren't written.
func checkUTF8(value reflect.Value) (err error) {
	switch kind := value.Kind(); {
	case kind == reflect.String && (value.Type().Implements(textMarshaler) || value.Type().Implements(jsonMarshaler)):
		return nil
	case kind == reflect.String && !utf8.ValidString(value.String()):
		return invalid("the string %.40q isn't UTF-8; encode it, for example with hex.EncodeToString", value.String())
	case kind == reflect.Interface || kind == reflect.Pointer:
		return checkUTF8(value.Elem())
	case kind == reflect.Map:
		for entry := value.MapRange(); err == nil && entry.Next(); {
			err = cmp.Or(checkUTF8(entry.Key()), checkUTF8(entry.Value()))
		}
	case (kind == reflect.Slice || kind == reflect.Array) && value.Type().Elem().Kind() != reflect.Uint8:
		for i := 0; err == nil && i < value.Len(); i++ {
			err = checkUTF8(value.Index(i))
		}
	case kind == reflect.Struct && value.Type().PkgPath() == ownPackage:
		for i := 0; err == nil && i < value.NumField(); i++ {
			err = checkUTF8(value.Field(i))
		}
	}
	return err
}

// escape escapes a path segment or a parameter. Unlike net/url, it escapes dots, so that ".." is no step in a path.
func escape(text string) string {
	escaped := make([]byte, 0, len(text))
	for _, c := range []byte(text) {
		if isAlphanumeric(c) || c == '-' || c == '_' || c == '~' {
			escaped = append(escaped, c)
		} else {
			escaped = fmt.Appendf(escaped, "%%%02X", c)
		}
	}
	return string(escaped)
}

// keyPath returns the path of a key. The first byte is always escaped, so that no key is taken for a route.
func keyPath(key string) string { return fmt.Sprintf("/v1/kv/%%%02X%s", key[0], escape(key[1:])) }

func encodeQuery(query map[string]string) string {
	var pairs []string
	for _, name := range slices.Sorted(maps.Keys(query)) {
		pairs = append(pairs, name+"="+escape(query[name]))
	}
	return strings.Join(pairs, "&")
}

// millis rounds up, so that nothing expires early.
func millis(d time.Duration) int64 {
	if d%time.Millisecond > 0 {
		return d.Milliseconds() + 1
	}
	return d.Milliseconds()
}

func formatDuration(d time.Duration) string {
	if ms := millis(d); ms%1000 != 0 {
		return strconv.FormatInt(ms, 10) + "ms"
	}
	return strconv.FormatInt(millis(d)/1000, 10) + "s"
}

func etag(version uint64) string { return `"` + strconv.FormatUint(version, 10) + `"` }

func randomHex(size int) string {
	random := make([]byte, size)
	rand.Read(random) // Never fails.
	return hex.EncodeToString(random)
}
