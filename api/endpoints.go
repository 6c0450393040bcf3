package api

import (
	"io"
	"net/http"

	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// Endpoint is an API operation. It is declared once, in this file: the agent serves it with [Handle], and a [Client]
// invokes it with [Call].
//
// The request is sent as a JSON body, except for the part that goes into the URL; see [requestParts].
type Endpoint[Req, Resp any] struct {
	// Route is the method and the path, as an [http.ServeMux] pattern. A wildcard must be the last element.
	Route string
}

// Empty is a request without parameters (pass nil), or a response without a result.
type Empty = *struct{}

// Upload is a request whose body is a file instead of JSON. Size is in bytes, or -1 if unknown. [MaxRequestSize] does
// not apply to it.
type Upload struct {
	io.Reader
	Size int64
}

// Download is a response whose body is a file instead of JSON. Whoever receives it must close it.
type Download struct{ io.ReadCloser }

// Endpoints for viewers. They change nothing.
var (
	GetMe        = readOnlyEndpoint[Empty, Me]("GET /v1/me", roles.LevelViewer)
	GetSite      = readOnlyEndpoint[Empty, Site]("GET /v1/site", roles.LevelViewer)
	GetStatus    = readOnlyEndpoint[Empty, Status]("GET /v1/status", roles.LevelViewer)
	GetSummary   = readOnlyEndpoint[Empty, Summary]("GET /v1/summary", roles.LevelViewer)
	GetNodes     = readOnlyEndpoint[Empty, []Node]("GET /v1/nodes", roles.LevelViewer)
	GetEvents    = readOnlyEndpoint[Empty, []Event]("GET /v1/events", roles.LevelViewer)  // oldest first
	GetLedger    = readOnlyEndpoint[string, []Entry]("GET /v1/ledger", roles.LevelViewer) // entries with the given key prefix
	GetPolicy    = readOnlyEndpoint[Empty, roles.Policy]("GET /v1/policy", roles.LevelViewer)
	GetDNS       = readOnlyEndpoint[Empty, []DNSRecord]("GET /v1/dns", roles.LevelViewer)
	GetRollout   = readOnlyEndpoint[Empty, Rollout]("GET /v1/rollout", roles.LevelViewer)
	GetSnapshots = readOnlyEndpoint[Empty, []Snapshot]("GET /v1/snapshots", roles.LevelViewer) // on this node, newest first
	GetRestore   = readOnlyEndpoint[Empty, Restore]("GET /v1/restore", roles.LevelViewer)
	GetUsers     = readOnlyEndpoint[Empty, Access]("GET /v1/users", roles.LevelViewer)
	GetConfig    = readOnlyEndpoint[Empty, Configuration]("GET /v1/configuration", roles.LevelViewer)
	GetStats     = readOnlyEndpoint[Empty, NodeStats]("GET /v1/stats", roles.LevelViewer)
	GetRecovery  = readOnlyEndpoint[Empty, Recovery]("GET /v1/ledger/recovery", roles.LevelViewer)
	GetMetrics   = readOnlyEndpoint[Empty, Metrics]("GET /metrics", roles.LevelViewer)

	// The certificate only authenticates. Kubernetes RBAC defines what the role may do (coordinator.RBACSync).
	IssueCertificate = auditedEndpoint[CertificateRequest, Certificate]("POST /v1/kubernetes/certificate", roles.LevelViewer)
)

// Endpoints for operators.
var (
	GetLog          = readOnlyEndpoint[Empty, []string]("GET /v1/log", roles.LevelOperator)         // the last few hours, oldest first
	GetTPMEventLog  = readOnlyEndpoint[Empty, []byte]("GET /v1/tpm/event-log", roles.LevelOperator) // empty if there is none
	SetDNS          = auditedEndpoint[DNSRequest, []string]("PUT /v1/dns/{name}", roles.LevelOperator)
	RemoveDNS       = auditedEndpoint[string, Empty]("DELETE /v1/dns/{name}", roles.LevelOperator)
	ChangeMember    = auditedEndpoint[ChangeRequest, Change]("POST /v1/change", roles.LevelOperator)
	Reboot          = auditedEndpoint[RebootRequest, RebootState]("POST /v1/reboot", roles.LevelOperator)
	TakeSnapshot    = auditedEndpoint[Empty, Snapshot]("POST /v1/snapshots", roles.LevelOperator)
	SetOutOfService = auditedEndpoint[OutOfServiceRequest, OutOfService]("POST /v1/out-of-service", roles.LevelOperator)
	// Choosing an image requires an admin; the handler in package commands checks that.
	ChangeRollout = auditedEndpoint[RolloutRequest, Rollout]("POST /v1/rollout", roles.LevelOperator)
)

// Endpoints for admins.
var (
	// A configuration grants root on every node, and its text contains the site's secrets.
	GetConfigText = readOnlyEndpoint[Empty, ConfigurationText]("GET /v1/configuration/text", roles.LevelAdmin)
	ChangeConfig  = auditedEndpoint[ConfigurationRequest, ConfigurationPlan]("POST /v1/configuration", roles.LevelAdmin)
	SetFleet      = auditedEndpoint[roles.Fleet, Empty]("PUT /v1/fleet", roles.LevelAdmin)

	// UploadImage verifies and stages an OCI archive. The result is a target for [ChangeRollout].
	UploadImage = auditedEndpoint[Upload, rollout.Image]("POST /v1/images", roles.LevelAdmin)

	// ExportSnapshot takes a snapshot, and returns it encrypted to the admins' keys and the configuration's SSH keys, in
	// the format of package k3s/snapshot/archive.
	ExportSnapshot = auditedEndpoint[Empty, Download]("POST /v1/snapshots/export", roles.LevelAdmin)
	// ImportSnapshot stores such a snapshot on a master, for [RestoreSnapshot]. The caller decrypts it.
	ImportSnapshot = auditedEndpoint[Upload, Snapshot]("POST /v1/snapshots/import", roles.LevelAdmin)

	GetToken        = auditedEndpoint[Empty, string]("GET /v1/token", roles.LevelAdmin)
	RotateToken     = auditedEndpoint[Empty, string]("POST /v1/token", roles.LevelAdmin)
	Revoke          = auditedEndpoint[RevokeRequest, RevokeResult]("POST /v1/revoke", roles.LevelAdmin)
	ApproveNode     = auditedEndpoint[ApprovalRequest, Approval]("POST /v1/approvals", roles.LevelAdmin)
	ConfirmRecovery = auditedEndpoint[Confirmation, Empty]("POST /v1/ledger/confirmation", roles.LevelAdmin)
	ShutDown        = auditedEndpoint[ShutdownRequest, Shutdown]("POST /v1/shutdown", roles.LevelAdmin)
	MergeSite       = auditedEndpoint[MergeRequest, MergePlan]("POST /v1/site/merge", roles.LevelAdmin)
	RestoreSnapshot = auditedEndpoint[RestoreRequest, Restore]("POST /v1/restore", roles.LevelAdmin)
	GetSnapshotKey  = auditedEndpoint[Empty, SnapshotKey]("GET /v1/snapshots/key", roles.LevelAdmin)
	RemoveSnapshot  = auditedEndpoint[string, Empty]("DELETE /v1/snapshots/{name}", roles.LevelAdmin)
	GetRecoveryKey  = auditedEndpoint[string, RecoveryKey]("GET /v1/recovery-key/{node}", roles.LevelAdmin) // of the node's disk
	AddUser         = auditedEndpoint[UserRequest, Empty]("POST /v1/users", roles.LevelAdmin)
	RemoveUser      = auditedEndpoint[string, Empty]("DELETE /v1/users/{id}", roles.LevelAdmin)
	GetAudit        = readOnlyEndpoint[Empty, []AuditEntry]("GET /v1/audit", roles.LevelAdmin) // oldest first

	// RotateTokenOnce rotates the token unless the last named rotation has the same name, and reports whether it did.
	RotateTokenOnce = auditedEndpoint[string, bool]("POST /v1/token/rotations/{name}", roles.LevelAdmin)
)

// Endpoints for diagnosis and repair. The rescue service serves only the first two, so those are frozen.
var (
	GetRescue      = readOnlyEndpoint[Empty, Rescue]("GET /v1/rescue", roles.LevelViewer)
	GetSSHHostKeys = readOnlyEndpoint[Empty, []string]("GET /v1/ssh/host-keys", roles.LevelAdmin)
	GetStepOutput  = readOnlyEndpoint[Empty, []string]("GET /v1/steps/output", roles.LevelAdmin)
	// Any log but the agent's requires an admin; the handler checks that.
	GetJournal = readOnlyEndpoint[JournalRequest, JournalPage]("GET /v1/journal", roles.LevelOperator)
)

// Endpoints for local root only.
var (
	// The kubeconfig is valid for a year and cannot be revoked.
	GetKubeconfig = auditedEndpoint[Empty, string]("GET /v1/kubeconfig", localOnly)
	// Only root chooses the copy of the ledger that the site recovers from. An admin does so through `muster ssh`.
	RecoverLedger  = auditedEndpoint[RecoveryRequest, RecoveryPlan]("POST /v1/ledger/recover", localOnly)
	FollowRecovery = auditedEndpoint[FollowRequest, Recovery]("POST /v1/ledger/follow", localOnly)
	// A node without a site has no users.
	AbandonSite = auditedEndpoint[AbandonRequest, AbandonPlan]("POST /v1/site/abandon", localOnly)
)

// readOnlyEndpoint declares an endpoint that changes nothing and whose response grants no new access.
func readOnlyEndpoint[Req, Resp any](route string, level roles.AccessLevel) Endpoint[Req, Resp] {
	return newEndpoint[Req, Resp](route, Route{Level: level, ReadOnly: true})
}

// auditedEndpoint declares an endpoint for which every request is audited.
func auditedEndpoint[Req, Resp any](route string, level roles.AccessLevel) Endpoint[Req, Resp] {
	return newEndpoint[Req, Resp](route, Route{Level: level})
}

func newEndpoint[Req, Resp any](route string, r Route) Endpoint[Req, Resp] {
	routes[route] = r
	routeMux.Handle(route, http.NotFoundHandler())
	return Endpoint[Req, Resp]{route}
}

// requestParts splits a request for transport. name points to the value for the URL: the route's wildcard if it has
// one, otherwise the "prefix" query parameter. body points to the value for the body. An absent part is nil.
func requestParts(req any) (name *string, body any) {
	switch req := req.(type) {
	case *Empty, *Upload:
		return nil, nil
	case *string:
		return req, nil
	case *DNSRequest:
		return &req.Name, &req.Addresses
	}
	return nil, req
}
