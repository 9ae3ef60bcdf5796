package clusterkit

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"math"
	"reflect"
	"strconv"
)

// CID is the name of one version of a node or edge: a hash of its content.
type CID string

// Properties has the properties of a node or edge, by name.
//
// Values are read as nil, bool, int64, float64, string, []byte, [CID], []any and map[string]any. These types can be
// written, too, also in slices and maps with string keys, such as [][]byte. Others, including your own named types, are
// written as encoding/json does: bytes in them become text, and in structs invalid UTF-8 is replaced.
// A float64 without a fraction may be stored as an integer.
type Properties map[string]any

// MarshalJSON writes the properties as DAG-JSON.
func (p Properties) MarshalJSON() ([]byte, error) { return marshal(mapValues(p, toDAG)) }

// UnmarshalJSON reads the properties from DAG-JSON.
func (p *Properties) UnmarshalJSON(text []byte) error {
	var values map[string]any
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber() // A float64 can't hold every int64.
	err := decoder.Decode(&values)
	*p = mapValues(values, fromDAG)
	return err
}

func toDAG(value any) any {
	switch value := value.(type) {
	case []byte:
		return map[string]any{"/": map[string]any{"bytes": base64.RawStdEncoding.EncodeToString(value)}}
	case CID:
		return map[string]any{"/": string(value)}
	case float32, float64:
		// Without an exponent, the node would take a large float for an exact integer.
		if float := reflect.ValueOf(value).Float(); math.Abs(float) > 1<<53 && !math.IsInf(float, 0) {
			return json.Number(strconv.FormatFloat(float, 'e', -1, reflect.TypeOf(value).Bits()))
		}
	}
	return convertElements(untyped(value), toDAG)
}

// untyped converts slices and maps such as [][]byte to []any and map[string]any, so that their elements are converted.
// Named types are left to encoding/json, because they can have marshalers, or contain themselves.
func untyped(value any) any {
	typed := reflect.ValueOf(value)
	if typed.Kind() != reflect.Slice && typed.Kind() != reflect.Map || typed.IsNil() || typed.Type().Name() != "" {
		return value
	}
	switch element := typed.Type().Elem(); {
	case element.PkgPath() != "" && element != reflect.TypeFor[CID]():
		return value
	case typed.Kind() == reflect.Slice:
		list := make([]any, typed.Len())
		for i := range list {
			list[i] = typed.Index(i).Interface()
		}
		return list
	case typed.Type().Key().Kind() == reflect.String:
		values := make(map[string]any, typed.Len())
		for entry := typed.MapRange(); entry.Next(); {
			values[entry.Key().String()] = entry.Value().Interface()
		}
		return values
	}
	return value
}

func fromDAG(value any) any {
	switch value := value.(type) {
	case json.Number:
		if integer, err := value.Int64(); err == nil {
			return integer
		}
		float, _ := value.Float64()
		return float
	case map[string]any:
		if cid, ok := value["/"].(string); ok && len(value) == 1 {
			return CID(cid)
		}
		inner, _ := value["/"].(map[string]any)
		if text, ok := inner["bytes"].(string); ok && len(value) == 1 {
			if decoded, err := base64.RawStdEncoding.DecodeString(text); err == nil {
				return decoded
			}
		}
	}
	return convertElements(value, fromDAG)
}

// convertElements returns a list or map with converted elements, and any other value unchanged.
func convertElements(value any, convert func(any) any) any {
	switch value := value.(type) {
	case map[string]any:
		return mapValues(value, convert)
	case []any:
		converted := make([]any, len(value))
		for i, element := range value {
			converted[i] = convert(element)
		}
		return converted
	}
	return value
}

func mapValues(values map[string]any, convert func(any) any) map[string]any {
	converted := make(map[string]any, len(values))
	for name, value := range values {
		converted[name] = convert(value)
	}
	return converted
}
