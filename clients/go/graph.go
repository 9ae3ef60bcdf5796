package clusterkit

import (
	"context"
	"encoding/json"
	"net/http"
	"time"
)

// Graph is the graph of one namespace: nodes and directed edges with properties. Get it from [Client.Graph]. It is
// cheap to copy, and its With methods return a changed copy.
//
// A node is in the partition of its id, by the same rule as keys. An edge is in the partition of its source node.
type Graph struct{ scope scope }

// GraphElement identifies a version of a node or edge.
type GraphElement struct {
	ID  string
	CID CID
}

// GraphNode is a version of a node.
type GraphNode struct {
	GraphElement
	Properties Properties
	Depth      int // In the results of a walk or path: the number of edges from the start.
}

// GraphEdge is a version of an edge.
type GraphEdge struct {
	GraphElement
	Label      string
	From, To   string
	Properties Properties
}

// GraphResults has the results of a query.
type GraphResults struct {
	Nodes             []GraphNode
	Edges             []GraphEdge
	Dangling          []string     // Targets of edges that don't exist.
	Groups            []GraphGroup // Results of a count.
	Complete          bool         // True if these are all results. Otherwise the next three fields say why not.
	NextCursor        string       `json:"next_cursor"` // Pass it as the cursor of the next query.
	LimitsReached     []GraphLimit `json:"limits_reached"`
	MissingPartitions []int        `json:"missing_partitions"`
	Examined          int64        // Number of nodes and edges that the query examined.
	Indexes           []string     // Indexes that the query used. Empty for a count.
}

// GraphGroup is the number of nodes or edges that have the same value of a property.
type GraphGroup struct {
	Value json.RawMessage // null if the count doesn't group by a property.
	Count int64
}

// GraphLimit is a limit that has ended a query early.
type GraphLimit struct {
	Limit string // Such as "budget", "depth" or "time".
	Max   int64
}

// WithNamespace returns the graph of another namespace. See [KV.WithNamespace].
func (g Graph) WithNamespace(name string) Graph { return Graph{g.scope.withNamespace(name)} }

// WithTimeout returns the graph with another maximum duration of each call.
func (g Graph) WithTimeout(timeout time.Duration) Graph {
	g.scope.timeout = timeout
	return g
}

// Execute executes up to 512 operations in one partition, all or none, and returns the changed elements. It can fail
// with [ErrAlreadyExists], [ErrNotFound] and [ErrVersionMismatch].
func (g Graph) Execute(ctx context.Context, operations ...GraphOperation) ([]GraphElement, error) {
	if len(operations) == 0 {
		return nil, nil
	}
	c := g.scope.newCall(writeCall, http.MethodPost, "/v1/graph/operations", operations[0].ID())
	r, err := c.withJSON(map[string]any{"operations": operations}).run(ctx)
	changed, err := field[[]GraphElement](r, err, "changed")
	if err == nil && len(changed) == 0 {
		return nil, r.malformed()
	}
	return changed, err
}

// CreateNode executes one [CreateNode] operation.
func (g Graph) CreateNode(ctx context.Context, id string, properties Properties) (GraphElement, error) {
	return g.executeOne(ctx, CreateNode(id, properties))
}

// CreateEdge executes one [CreateEdge] operation, with a random id.
func (g Graph) CreateEdge(ctx context.Context, label, from, to string, properties Properties) (GraphElement, error) {
	return g.executeOne(ctx, CreateEdge("", label, from, to, properties))
}

// Node returns a node.
func (g Graph) Node(ctx context.Context, id string) (node GraphNode, found bool, err error) {
	found, err = g.elementCall("nodes", id).find(ctx, &node)
	return node, found, err
}

// Edge returns an edge.
func (g Graph) Edge(ctx context.Context, id string) (edge GraphEdge, found bool, err error) {
	found, err = g.elementCall("edges", id).find(ctx, &edge)
	return edge, found, err
}

// Query executes a query: a [json.RawMessage], or a value that is written like [Properties]. The query language is
// described at https://github.com/clusterkit/clusterkit/blob/main/docs/graph.md#queries.
func (g Graph) Query(ctx context.Context, query any) (results GraphResults, err error) {
	err = g.scope.newCall(readCall, http.MethodPost, "/v1/graph/query", "").withJSON(toDAG(query)).decode(ctx, &results)
	return results, err
}

func (g Graph) executeOne(ctx context.Context, operation GraphOperation) (GraphElement, error) {
	changed, err := g.Execute(ctx, operation)
	if err != nil {
		return GraphElement{}, err
	}
	return changed[0], nil
}

func (g Graph) elementCall(collection, id string) *call {
	c := g.scope.newCall(readCall, http.MethodGet, "/v1/graph/"+collection+"/"+escape(id), id)
	if id == "" {
		c.check(invalid("the id is empty; use at least one byte"))
	}
	return c
}
