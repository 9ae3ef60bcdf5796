package clusterkit

// graphIDBytes is the number of random bytes in a generated id.
const graphIDBytes = 10

// GraphOperation is a change of one node or edge, for [Graph.Execute].
type GraphOperation struct {
	name   string
	fields operationFields
}

type operationFields struct {
	ID         string      `json:"id"`
	Label      string      `json:"label,omitempty"`
	From       string      `json:"from,omitempty"`
	To         string      `json:"to,omitempty"`
	Properties *Properties `json:"properties,omitempty"`
	Expect     *CID        `json:"expect,omitempty"` // The node refuses an empty CID.
}

// CreateNode creates a node. An empty id is replaced by a random one.
func CreateNode(id string, properties Properties) GraphOperation {
	if id == "" {
		id = randomHex(graphIDBytes)
	}
	return GraphOperation{"create_node", operationFields{ID: id, Properties: &properties}}
}

// UpdateNode replaces all properties of a node.
func UpdateNode(id string, properties Properties) GraphOperation {
	return GraphOperation{"update_node", operationFields{ID: id, Properties: &properties}}
}

// DeleteNode deletes a node and its outgoing edges.
func DeleteNode(id string) GraphOperation {
	return GraphOperation{"delete_node", operationFields{ID: id}}
}

// CreateEdge creates an edge. The source node must exist; the target may be missing. The id must have the hash tag of
// the source, as in "{ann}1". An empty id is replaced by a random one.
func CreateEdge(id, label, from, to string, properties Properties) GraphOperation {
	if id == "" {
		id = "{" + hashTag(from) + "}" + randomHex(graphIDBytes)
	}
	fields := operationFields{ID: id, Label: label, From: from, To: to, Properties: &properties}
	return GraphOperation{"create_edge", fields}
}

// UpdateEdge replaces all properties of an edge.
func UpdateEdge(id string, properties Properties) GraphOperation {
	return GraphOperation{"update_edge", operationFields{ID: id, Properties: &properties}}
}

// DeleteEdge deletes an edge.
func DeleteEdge(id string) GraphOperation {
	return GraphOperation{"delete_edge", operationFields{ID: id}}
}

// ID returns the id of the node or edge.
func (o GraphOperation) ID() string { return o.fields.ID }

// Expect returns an update or deletion that fails with [ErrVersionMismatch] unless the element still has this CID.
func (o GraphOperation) Expect(cid CID) GraphOperation {
	o.fields.Expect = &cid
	return o
}

// MarshalJSON writes the operation in the format of the HTTP API.
func (o GraphOperation) MarshalJSON() ([]byte, error) {
	return marshal(map[string]operationFields{o.name: o.fields})
}
