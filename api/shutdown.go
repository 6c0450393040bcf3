package api

import "time"

// The default and the limits of [ShutdownRequest.Timeout].
const (
	DefaultShutdownTimeout = 2 * time.Minute
	MinShutdownTimeout     = 10 * time.Second
	MaxShutdownTimeout     = time.Hour
)

// ShutdownRequest stops the pods of the node that receives it, and powers that node off.
type ShutdownRequest struct {
	// Site extends that to every node. Only a master accepts it.
	Site bool `json:"site,omitempty"`
	// Timeout is the time after which the applications are killed. In JSON, it is in nanoseconds.
	Timeout time.Duration `json:"timeout"`
	// Confirm carries the request out. Without it, the response is only a plan.
	Confirm bool `json:"confirm,omitempty"`
	// LoseQuorum accepts [Shutdown.LosesQuorum]. Without it, such a request is refused.
	LoseQuorum bool `json:"lose_quorum,omitempty"`
}

// Shutdown is the plan or the result of a [ShutdownRequest]. A result is sent once the applications have stopped.
type Shutdown struct {
	// Nodes are the names of the nodes that the request covers.
	Nodes []string `json:"nodes"`
	// LosesQuorum means that the rest of the site may have no quorum without the one node.
	LosesQuorum bool `json:"loses_quorum,omitempty"`
	// Problems has an entry, by name, for each node that did not confirm a clean stop of its applications.
	Problems map[string]string `json:"problems,omitempty"`
}
