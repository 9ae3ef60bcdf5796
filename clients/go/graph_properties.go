package clusterkit

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"math"
	"strconv"
)

// CID is the name of one version of a node or edge: a hash of its content.
type CID string

// Properties has the properties of a node or edge, by name.
//
// Values are read as nil, bool, int64, float64, string, []byte, [CID], []any and map[string]any. These types can be
// written, too; others are written as encoding/json does. A float64 without a fraction may be stored as an integer.
type Properties map[string]any

// MarshalJSON writes the properties as DAG-JSON.
func (p Properties) MarshalJSON() ([]byte, error) { return json.Marshal(mapValues(p, toDAG)) }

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
	case float64:
		// Without an exponent, the node would take a large float for an exact integer.
		if math.Abs(value) > 1<<53 && !math.IsInf(value, 0) {
			return json.Number(strconv.FormatFloat(value, 'e', -1, 64))
		}
	}
	return convertElements(value, toDAG)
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
