package api

import (
	"net/http"

	"github.com/muster-edge/muster/roles"
)

// Endpoint is one thing that a node can be asked. Its declaration here is the only one: an agent answers it with
// [Handle], and whoever has a [Client] asks it with [Ask].
//
// Asked travels as JSON in the body, but for what the URL names: see [parts].
type Endpoint[Asked, Answered any] struct {
	// Route is the method and the path, as [http.ServeMux] reads them. Nothing follows after braces.
	Route string
}

// None is a question without words, which is nil, or an answer that only says that it is done.
type None = *struct{}

// What a viewer may ask. A viewer changes nothing.
var (
	GetMe        = look[None, Me]("GET /v1/me", roles.RightViewer)
	GetSite      = look[None, Site]("GET /v1/site", roles.RightViewer)
	GetStatus    = look[None, Status]("GET /v1/status", roles.RightViewer)
	GetNodes     = look[None, []Node]("GET /v1/nodes", roles.RightViewer)
	GetEvents    = look[None, []Event]("GET /v1/events", roles.RightViewer)   // the oldest first
	GetLedger    = look[string, []Entry]("GET /v1/ledger", roles.RightViewer) // the decisions whose keys begin so
	GetPolicy    = look[None, roles.Policy]("GET /v1/policy", roles.RightViewer)
	GetDNS       = look[None, []DNSRecord]("GET /v1/dns", roles.RightViewer)
	GetRollout   = look[None, Rollout]("GET /v1/rollout", roles.RightViewer)
	GetSnapshots = look[None, []Snapshot]("GET /v1/snapshots", roles.RightViewer) // of this machine, the newest first
	GetRestore   = look[None, Restore]("GET /v1/restore", roles.RightViewer)
	GetOperators = look[None, []Operator]("GET /v1/operators", roles.RightViewer)
	GetConfig    = look[None, Configuration]("GET /v1/configuration", roles.RightViewer)
	GetFigures   = look[None, Figures]("GET /v1/figures", roles.RightViewer)
	GetRecovery  = look[None, Recovery]("GET /v1/ledger/recovery", roles.RightViewer)
	GetMetrics   = look[None, Metrics]("GET /metrics", roles.RightViewer)

	// The certificate says who somebody is. What the role allows in Kubernetes is said there (coordinator.Rights).
	Certify = deed[CertificateRequest, Certificate]("POST /v1/kubernetes/certificate", roles.RightViewer)
)

// What takes an operator.
var (
	GetLog       = look[None, []string]("GET /v1/log", roles.RightOperator) // of the last hours, the oldest line first
	SetDNS       = deed[DNSRequest, []string]("PUT /v1/dns/{name}", roles.RightOperator)
	RemoveDNS    = deed[string, None]("DELETE /v1/dns/{name}", roles.RightOperator)
	ChangeMember = deed[ChangeRequest, Change]("POST /v1/change", roles.RightOperator)
	Reboot       = deed[RebootRequest, RebootState]("POST /v1/reboot", roles.RightOperator)
	TakeSnapshot = deed[None, Snapshot]("POST /v1/snapshots", roles.RightOperator)
	// Only an admin chooses an image: see operator.Commands.
	ChangeRollout = deed[RolloutRequest, Rollout]("POST /v1/rollout", roles.RightOperator)
)

// What takes an admin.
var (
	// A configuration is root on every machine, and its text has the site's secrets.
	GetConfigText = look[None, ConfigurationText]("GET /v1/configuration/text", roles.RightAdmin)
	ChangeConfig  = deed[ConfigurationRequest, ConfigurationPlan]("POST /v1/configuration", roles.RightAdmin)

	SetPolicy       = deed[map[string]any, roles.Policy]("PATCH /v1/policy", roles.RightAdmin) // the named fields alone
	GetToken        = deed[None, string]("GET /v1/token", roles.RightAdmin)
	RotateToken     = deed[None, string]("POST /v1/token", roles.RightAdmin)
	Revoke          = deed[Revocation, Revoked]("POST /v1/revoke", roles.RightAdmin)
	ApproveNode     = deed[ApprovalRequest, Approval]("POST /v1/approvals", roles.RightAdmin)
	ConfirmRecovery = deed[Confirmation, None]("POST /v1/ledger/confirmation", roles.RightAdmin)
	MergeSite       = deed[MergeRequest, MergePlan]("POST /v1/site/merge", roles.RightAdmin)
	RestoreSnapshot = deed[RestoreRequest, Restore]("POST /v1/restore", roles.RightAdmin)
	GetSnapshotKey  = deed[None, SnapshotKey]("GET /v1/snapshots/key", roles.RightAdmin)
	RemoveSnapshot  = deed[string, None]("DELETE /v1/snapshots/{name}", roles.RightAdmin)
	GetRecoveryKey  = deed[string, RecoveryKey]("GET /v1/recovery-key/{node}", roles.RightAdmin) // of its disk
	AddOperator     = deed[OperatorRequest, Operator]("POST /v1/operators", roles.RightAdmin)
	RemoveOperator  = deed[string, None]("DELETE /v1/operators/{id}", roles.RightAdmin)
	GetAudit        = look[None, []AuditEntry]("GET /v1/audit", roles.RightAdmin) // the oldest first
)

// What takes root on the machine itself.
var (
	// The kubeconfig is good for a year, and nothing takes it back.
	GetKubeconfig = deed[None, string]("GET /v1/kubeconfig", onTheMachine)
	// While a majority is lost nobody can be taken out: an operator's key that was stolen must not choose which copy of
	// the decisions the site goes on with.
	RecoverLedger  = deed[RecoveryRequest, RecoveryPlan]("POST /v1/ledger/recover", onTheMachine)
	FollowRecovery = deed[FollowRequest, Recovery]("POST /v1/ledger/follow", onTheMachine)
	// A machine that has no site has no operators.
	AbandonSite = deed[AbandonRequest, AbandonPlan]("POST /v1/site/abandon", onTheMachine)
)

// look declares an endpoint that changes nothing. Nobody can do anything with its answer that they could not do before.
func look[Asked, Answered any](route string, need roles.Right) Endpoint[Asked, Answered] {
	return declare[Asked, Answered](route, Route{Need: need, Look: true})
}

// deed declares any other endpoint.
func deed[Asked, Answered any](route string, need roles.Right) Endpoint[Asked, Answered] {
	return declare[Asked, Answered](route, Route{Need: need})
}

func declare[Asked, Answered any](route string, r Route) Endpoint[Asked, Answered] {
	routes[route] = r
	finder.Handle(route, http.NotFoundHandler())
	return Endpoint[Asked, Answered]{route}
}

// parts says how a request travels. name points to what its URL names: the end of the path where the route has braces,
// else the value of "prefix". body points to what the body has. A part that the request does not have is nil.
func parts(asked any) (name *string, body any) {
	switch asked := asked.(type) {
	case *None:
		return nil, nil
	case *string:
		return asked, nil
	case *DNSRequest:
		return &asked.Name, &asked.Addresses
	}
	return nil, asked
}
