package api

import (
	"net/http"

	"github.com/muster-edge/muster/roles"
)

// Endpoint is one thing that a node can be asked. Its declaration here is the only one: an agent answers it with
// [Handle], and whoever has a [Client] asks it with [Call].
//
// Asked travels as JSON in the body, but for what the URL names: see [requestParts].
type Endpoint[Req, Resp any] struct {
	// Route is the method and the path, as [http.ServeMux] reads them. Nothing follows after braces.
	Route string
}

// Empty is a question without words, which is nil, or an answer that only says that it is done.
type Empty = *struct{}

// What a viewer may ask. A viewer changes nothing.
var (
	GetMe        = readOnlyEndpoint[Empty, Me]("GET /v1/me", roles.LevelViewer)
	GetSite      = readOnlyEndpoint[Empty, Site]("GET /v1/site", roles.LevelViewer)
	GetStatus    = readOnlyEndpoint[Empty, Status]("GET /v1/status", roles.LevelViewer)
	GetNodes     = readOnlyEndpoint[Empty, []Node]("GET /v1/nodes", roles.LevelViewer)
	GetEvents    = readOnlyEndpoint[Empty, []Event]("GET /v1/events", roles.LevelViewer)  // the oldest first
	GetLedger    = readOnlyEndpoint[string, []Entry]("GET /v1/ledger", roles.LevelViewer) // the decisions whose keys begin so
	GetPolicy    = readOnlyEndpoint[Empty, roles.Policy]("GET /v1/policy", roles.LevelViewer)
	GetDNS       = readOnlyEndpoint[Empty, []DNSRecord]("GET /v1/dns", roles.LevelViewer)
	GetRollout   = readOnlyEndpoint[Empty, Rollout]("GET /v1/rollout", roles.LevelViewer)
	GetSnapshots = readOnlyEndpoint[Empty, []Snapshot]("GET /v1/snapshots", roles.LevelViewer) // of this machine, the newest first
	GetRestore   = readOnlyEndpoint[Empty, Restore]("GET /v1/restore", roles.LevelViewer)
	GetUsers     = readOnlyEndpoint[Empty, []User]("GET /v1/users", roles.LevelViewer)
	GetConfig    = readOnlyEndpoint[Empty, Configuration]("GET /v1/configuration", roles.LevelViewer)
	GetStats     = readOnlyEndpoint[Empty, NodeStats]("GET /v1/stats", roles.LevelViewer)
	GetRecovery  = readOnlyEndpoint[Empty, Recovery]("GET /v1/ledger/recovery", roles.LevelViewer)
	GetMetrics   = readOnlyEndpoint[Empty, Metrics]("GET /metrics", roles.LevelViewer)

	// The certificate says who somebody is. What the role allows in Kubernetes is said there (coordinator.RBACSync).
	IssueCertificate = auditedEndpoint[CertificateRequest, Certificate]("POST /v1/kubernetes/certificate", roles.LevelViewer)
)

// What takes an operator.
var (
	GetLog       = readOnlyEndpoint[Empty, []string]("GET /v1/log", roles.LevelOperator) // of the last hours, the oldest line first
	SetDNS       = auditedEndpoint[DNSRequest, []string]("PUT /v1/dns/{name}", roles.LevelOperator)
	RemoveDNS    = auditedEndpoint[string, Empty]("DELETE /v1/dns/{name}", roles.LevelOperator)
	ChangeMember = auditedEndpoint[ChangeRequest, Change]("POST /v1/change", roles.LevelOperator)
	Reboot       = auditedEndpoint[RebootRequest, RebootState]("POST /v1/reboot", roles.LevelOperator)
	TakeSnapshot = auditedEndpoint[Empty, Snapshot]("POST /v1/snapshots", roles.LevelOperator)
	// Only an admin chooses an image: see operator.Commands.
	ChangeRollout = auditedEndpoint[RolloutRequest, Rollout]("POST /v1/rollout", roles.LevelOperator)
)

// What takes an admin.
var (
	// A configuration is root on every machine, and its text has the site's secrets.
	GetConfigText = readOnlyEndpoint[Empty, ConfigurationText]("GET /v1/configuration/text", roles.LevelAdmin)
	ChangeConfig  = auditedEndpoint[ConfigurationRequest, ConfigurationPlan]("POST /v1/configuration", roles.LevelAdmin)

	SetPolicy       = auditedEndpoint[map[string]any, roles.Policy]("PATCH /v1/policy", roles.LevelAdmin) // the named fields alone
	GetToken        = auditedEndpoint[Empty, string]("GET /v1/token", roles.LevelAdmin)
	RotateToken     = auditedEndpoint[Empty, string]("POST /v1/token", roles.LevelAdmin)
	Revoke          = auditedEndpoint[RevokeRequest, RevokeResult]("POST /v1/revoke", roles.LevelAdmin)
	ApproveNode     = auditedEndpoint[ApprovalRequest, Approval]("POST /v1/approvals", roles.LevelAdmin)
	ConfirmRecovery = auditedEndpoint[Confirmation, Empty]("POST /v1/ledger/confirmation", roles.LevelAdmin)
	MergeSite       = auditedEndpoint[MergeRequest, MergePlan]("POST /v1/site/merge", roles.LevelAdmin)
	RestoreSnapshot = auditedEndpoint[RestoreRequest, Restore]("POST /v1/restore", roles.LevelAdmin)
	GetSnapshotKey  = auditedEndpoint[Empty, SnapshotKey]("GET /v1/snapshots/key", roles.LevelAdmin)
	RemoveSnapshot  = auditedEndpoint[string, Empty]("DELETE /v1/snapshots/{name}", roles.LevelAdmin)
	GetRecoveryKey  = auditedEndpoint[string, RecoveryKey]("GET /v1/recovery-key/{node}", roles.LevelAdmin) // of its disk
	AddUser         = auditedEndpoint[UserRequest, User]("POST /v1/users", roles.LevelAdmin)
	RemoveUser      = auditedEndpoint[string, Empty]("DELETE /v1/users/{id}", roles.LevelAdmin)
	GetAudit        = readOnlyEndpoint[Empty, []AuditEntry]("GET /v1/audit", roles.LevelAdmin) // the oldest first
)

// What takes root on the machine itself.
var (
	// The kubeconfig is good for a year, and nothing takes it back.
	GetKubeconfig = auditedEndpoint[Empty, string]("GET /v1/kubeconfig", localOnly)
	// While a majority is lost nobody can be taken out: an operator's key that was stolen must not choose which copy of
	// the decisions the site goes on with.
	RecoverLedger  = auditedEndpoint[RecoveryRequest, RecoveryPlan]("POST /v1/ledger/recover", localOnly)
	FollowRecovery = auditedEndpoint[FollowRequest, Recovery]("POST /v1/ledger/follow", localOnly)
	// A machine that has no site has no operators.
	AbandonSite = auditedEndpoint[AbandonRequest, AbandonPlan]("POST /v1/site/abandon", localOnly)
)

// readOnlyEndpoint declares an endpoint that changes nothing. Nobody can do anything with its answer that they could not do before.
func readOnlyEndpoint[Req, Resp any](route string, level roles.AccessLevel) Endpoint[Req, Resp] {
	return newEndpoint[Req, Resp](route, Route{Level: level, ReadOnly: true})
}

// auditedEndpoint declares any other endpoint.
func auditedEndpoint[Req, Resp any](route string, level roles.AccessLevel) Endpoint[Req, Resp] {
	return newEndpoint[Req, Resp](route, Route{Level: level})
}

func newEndpoint[Req, Resp any](route string, r Route) Endpoint[Req, Resp] {
	routes[route] = r
	routeMux.Handle(route, http.NotFoundHandler())
	return Endpoint[Req, Resp]{route}
}

// requestParts says how a request travels. name points to what its URL names: the end of the path where the route has braces,
// else the value of "prefix". body points to what the body has. A part that the request does not have is nil.
func requestParts(req any) (name *string, body any) {
	switch req := req.(type) {
	case *Empty:
		return nil, nil
	case *string:
		return req, nil
	case *DNSRequest:
		return &req.Name, &req.Addresses
	}
	return nil, req
}
