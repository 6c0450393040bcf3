package api

// Recovery identifies a generation of a site's ledger and the node that started it.
type Recovery struct {
	Site string `json:"site"`
	// Generation has the number of recoveries in its upper 32 bits, and random lower bits.
	Generation uint64 `json:"generation,string"`
	Node       string `json:"node"` // peer ID
	Hostname   string `json:"hostname"`
}

// Confirmation confirms a Recovery for all nodes.
type Confirmation struct {
	// Signature is in OpenSSH's binary SSHSIG format.
	Signature []byte `json:"signature"`
}

// FollowRequest confirms a Recovery for the node that receives the request.
type FollowRequest struct {
	// Node is the peer ID of the node that ran the recovery. Hostnames are not accepted, because a node can claim any
	// hostname.
	Node string `json:"node"`
}

func (r FollowRequest) auditTarget() string { return r.Node }
