package roles

// PrefixTaints is the key prefix of the Taints records.
const PrefixTaints = "taints/"

// TaintsKey returns the key of a node's Taints.
func TaintsKey(id NodeID) string { return PrefixTaints + string(id) }

// Taints lists the taints that the coordinator gave a worker's Node, and that the worker may therefore ask it to
// remove. The Node cannot hold that list, because K3s lets every worker write to it.
type Taints struct {
	Owned string `json:"owned"` // separated by commas
}

func checkTaints(c change[Taints]) error { return c.checkMembership() }
