package health

import (
	"fmt"
	"strings"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/netprobe"
	"github.com/muster-edge/muster/roles/rollout"
)

const (
	// ReportInterval is the time between two reports to a master while nothing changes.
	ReportInterval = 20 * time.Second
	// ReportLifetime is how long a report counts after it was received. No clocks are compared between nodes.
	ReportLifetime = 3 * ReportInterval
)

// Limits on a [Report].
const (
	maxCauses     = 3 // of one result
	maxNameLength = 128
	maxPorts      = 32
)

// Report is a node's evidence.
type Report struct {
	// Node has the checks that every node runs for itself. Site has those that the coordinator runs for the site.
	Node Results `json:"node"`
	Site Results `json:"site,omitempty"`
	// Application is the coordinator's last observation of the application.
	Application Application `json:"application,omitzero"`
	// Unavailable is as in [api.Health].
	Unavailable []api.Workload `json:"unavailable,omitempty"`
	Ledger      LedgerCopy     `json:"ledger"`
	// Usage is not part of the [Report.Fingerprint], so it never causes a message of its own.
	Usage *api.Usage `json:"usage,omitempty"`
}

// Results holds a result for each of some checks.
type Results map[api.CheckName]Result

// Application is what the application consists of.
type Application struct {
	Workloads  []api.Workload  `json:"workloads,omitempty"`
	Ports      []netprobe.Port `json:"ports,omitempty"`
	LastBackup time.Time       `json:"last_backup,omitzero"`
}

// LedgerCopy identifies the contents of a node's copy of the ledger.
type LedgerCopy struct {
	Generation uint64 `json:"generation"`
	Index      uint64 `json:"index"`
	Digest     string `json:"digest"`
}

func (c LedgerCopy) contradicts(other LedgerCopy) bool {
	return c.Generation == other.Generation && c.Index == other.Index && c.Digest != other.Digest
}

// Fingerprint changes when the masters should get the report at once. It ignores the conditions' arguments, which can
// differ with every probe.
func (r Report) Fingerprint() string {
	var b strings.Builder
	for _, name := range api.CheckNames {
		for _, result := range []Result{r.Node[name], r.Site[name]} {
			fmt.Fprint(&b, result.State, result.Subjects)
			for _, cause := range result.Causes {
				fmt.Fprint(&b, cause.Kind())
			}
		}
	}
	fmt.Fprint(&b, r.Application.Workloads, r.Application.LastBackup, r.Unavailable)
	for _, p := range r.Application.Ports {
		fmt.Fprint(&b, p, p.ClusterIP, p.Addresses, p.Scheme, p.Host, p.Path)
	}
	return b.String()
}

// Bounded returns the report within its limits, and without the checks that this version does not know. Only a master
// speaks for the site, so a worker cannot report on the application, blame another node or choose the ports to probe.
func (r Report) Bounded(isFromMaster bool) Report {
	b := Report{Node: r.Node.bounded(isFromMaster), Ledger: r.Ledger, Usage: r.Usage}
	b.Ledger.Digest = rollout.Truncate(r.Ledger.Digest, maxNameLength)
	if isFromMaster {
		b.Site = r.Site.bounded(isFromMaster)
		b.Application.Workloads = head(r.Application.Workloads, api.MaxWorkloads)
		b.Unavailable = head(r.Unavailable, api.MaxWorkloads)
		b.Application.Ports = head(r.Application.Ports, maxPorts)
		b.Application.LastBackup = r.Application.LastBackup
	}
	return b
}

func (all Results) bounded(isFromMaster bool) Results {
	bounded := Results{}
	for _, name := range api.CheckNames {
		r := all[name]
		switch {
		case r.State.IsOK():
			bounded[name] = Result{State: r.State}
		case r.State == api.CheckFailing:
			b := Result{State: r.State}
			for _, subject := range head(r.Subjects, api.MaxSubjects) {
				b.Subjects = append(b.Subjects, rollout.Truncate(subject, maxNameLength))
			}
			for _, cause := range head(r.Causes, maxCauses) {
				if !isFromMaster {
					cause.Node = ""
				}
				b.Causes = append(b.Causes, cause.Bounded(rollout.MaxReasonLength))
			}
			bounded[name] = b
		}
	}
	return bounded
}

// get returns the result of a check, with a cause if it is unknown.
func (all Results) get(name api.CheckName) Result {
	if r := all[name]; r.State.IsOK() || r.State == api.CheckFailing {
		return r
	}
	return Result{State: api.CheckUnknown, Causes: condition.CheckNotRun.New("check", name).List()}
}

func head[S ~[]E, E any](s S, limit int) S { return s[:min(len(s), limit)] }
