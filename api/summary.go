package api

import (
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles/rollout"
)

// Limits on a [Summary], much of which comes from the facts of workers.
const MaxSummaryConditions, MaxSummaryVersions = 5, 8

// Summary is one node's view of its whole site, for `muster fleet`. It is small, because sites may have metered links.
type Summary struct {
	// Site is the site's ID, or empty if the node has no site yet.
	Site string `json:"site"`
	// Proof shows that the node has the token; see token.Token.ProveSite.
	Proof    []byte `json:"proof,omitempty"`
	IsMaster bool   `json:"master"`
	// Generation is that of the node's ledger, in the same form as [Site.Generation] and [Recovery.Generation].
	Generation uint64 `json:"generation,omitempty"`

	// Health has no causes and no workloads. They change often, and each change of a summary crosses the uplink.
	Health Health `json:"health"`
	Quorum bool   `json:"quorum"`
	Nodes  int    `json:"nodes"`
	Ready  int    `json:"ready"`
	// Pending counts the machines that wait for an approval.
	Pending int `json:"pending,omitempty"`
	// Versions counts the nodes by the version of their OS image or, if they have none, as muster-VERSION.
	Versions map[string]int `json:"versions"`
	// Target is the version that the site rolls out. Rollout is empty if there is none.
	Target  string        `json:"target,omitempty"`
	Rollout rollout.Phase `json:"rollout,omitempty"`
	// Application is the version of the application that is installed, or is being installed. It is empty if there is
	// none.
	Application      string                  `json:"application,omitempty"`
	ApplicationState rollout.ApplicationMode `json:"application_state,omitempty"`
	// Config is a short digest of the configuration, without applications.values and the masters' other settings.
	Config      string             `json:"config,omitempty"`
	ConfigState ConfigurationState `json:"config_state,omitempty"`
	// RingDeadline is [roles.Fleet.Deadline].
	RingDeadline time.Time `json:"ring_deadline,omitzero"`
	// Drift counts the settings that differ from the policy, and the nodes that deviate from the site's configuration.
	Drift int `json:"drift"`
	// Conditions start with the root causes of the failed checks. The most severe of the others follow.
	Conditions condition.Reports `json:"conditions"`
}
