package api

import (
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// Status is a node as `muster status -o json` shows it.
type Status struct {
	ID          string     `json:"id"`
	Hostname    string     `json:"hostname"`
	Site        string     `json:"site"`
	Phase       Phase      `json:"phase"`
	Role        roles.Role `json:"role"`
	Address     string     `json:"address"`
	Coordinator string     `json:"coordinator"`
	Voters      []string   `json:"voters"`
	Quorum      bool       `json:"quorum"`
	Members     int        `json:"members"`
	Masters     int        `json:"masters"`    // including offline masters
	Generation  int        `json:"generation"` // the number of recoveries
	Index       uint64     `json:"index"`
	Version     string     `json:"version"`
	VPN         string     `json:"vpn"`
	// SiteName is the name in the token, or else p2p.network_id. It can be empty.
	SiteName string     `json:"site_name"`
	Relay    RelayState `json:"relay"`
	// CoordinatorHostname is the display name of Coordinator, which is an ID.
	CoordinatorHostname string `json:"coordinator_hostname"`
	// VIP is the site's virtual IP, and VIPHolder the name of the master that has it. Both are empty without one.
	VIP       string `json:"vip"`
	VIPHolder string `json:"vip_holder"`
	// Slot, Image and ImageVersion identify the booted image, and Verdict is the result of its health check. All are
	// empty if the machine did not boot from a slot.
	Slot         string  `json:"slot"`
	Image        string  `json:"image"`
	ImageVersion string  `json:"image_version"`
	Verdict      Verdict `json:"health_check"`
	// ImageDate is the day, in UTC, of the booted image's newest Debian package. It is zero if the image does not say.
	ImageDate time.Time `json:"image_date,omitzero"`

	// Health is that of the whole site.
	Health Health `json:"health"`
	// Workloads are the cluster's Deployments, StatefulSets and DaemonSets. Only the coordinator has them.
	Workloads []Workload `json:"workloads,omitempty"`
	// Conditions is what is wrong or pending on the node and, as far as it can see, in its site.
	Conditions condition.Reports `json:"conditions"`

	FaultTolerance FaultTolerance `json:"fault_tolerance"`
	// DiskEncryption is empty if the machine runs its own operating system.
	DiskEncryption DiskEncryption `json:"disk_encryption"`
	// RecoveryKeyLocation is empty if the disk is not encrypted.
	RecoveryKeyLocation RecoveryKeyLocation `json:"recovery_key_location"`
}

// RelayState says whether users can reach a machine through the relays in p2p.relays.
type RelayState string

// The states of a machine's relays.
const (
	RelayNone        RelayState = "none"    // the machine has no relays
	RelayStandby     RelayState = "standby" // users reach it through a master
	RelayConnecting  RelayState = "connecting"
	RelayConnected   RelayState = "connected" // to at least one
	RelayUnreachable RelayState = "unreachable"
)
