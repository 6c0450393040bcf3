package api

import "cmp"

// Action describes the request for display. A route that this version does not know is shown as it is.
func (e AuditEntry) Action() string {
	action := cmp.Or(auditActions[e.Route], e.Route)
	if e.DryRun {
		return action + " (dry run)"
	}
	return action
}

// auditActions describes each route.
var auditActions = map[string]string{
	GetMe.Route:            "show own role",
	GetSite.Route:          "show site file",
	GetStatus.Route:        "show status",
	GetSummary.Route:       "show summary",
	GetNodes.Route:         "list nodes",
	GetEvents.Route:        "list events",
	GetLedger.Route:        "read ledger",
	GetPolicy.Route:        "show policy",
	GetDNS.Route:           "list DNS records",
	GetRollout.Route:       "show rollout",
	GetSnapshots.Route:     "list snapshots",
	GetRestore.Route:       "show restore",
	GetUsers.Route:         "list users",
	GetConfig.Route:        "show configuration status",
	GetStats.Route:         "show statistics",
	GetRecovery.Route:      "show ledger recovery",
	GetMetrics.Route:       "read metrics",
	IssueCertificate.Route: "issue Kubernetes certificate",
	GetLog.Route:           "read agent log",
	GetTPMEventLog.Route:   "read TPM event log",
	SetDNS.Route:           "set DNS record",
	RemoveDNS.Route:        "remove DNS record",
	ChangeMember.Route:     "change node",
	Reboot.Route:           "reboot node",
	ShutDown.Route:         "shut down",
	TakeSnapshot.Route:     "take snapshot",
	ExportSnapshot.Route:   "export snapshot",
	ImportSnapshot.Route:   "import snapshot",
	SetOutOfService.Route:  "mark node out of service",
	ChangeRollout.Route:    "change rollout",
	UploadImage.Route:      "upload image",
	GetConfigText.Route:    "read configuration",
	ChangeConfig.Route:     "change configuration",
	SetFleet.Route:         "record fleet state",
	GetToken.Route:         "read token",
	RotateToken.Route:      "rotate token",
	Revoke.Route:           "revoke node",
	ApproveNode.Route:      "approve node",
	ConfirmRecovery.Route:  "confirm ledger recovery",
	MergeSite.Route:        "merge site",
	RestoreSnapshot.Route:  "restore snapshot",
	GetSnapshotKey.Route:   "read snapshot key",
	RemoveSnapshot.Route:   "remove snapshot",
	GetRecoveryKey.Route:   "read disk recovery key",
	AddUser.Route:          "add user",
	RemoveUser.Route:       "remove user",
	GetAudit.Route:         "read audit log",
	RotateTokenOnce.Route:  "rotate token",
	GetRescue.Route:        "show rescue status",
	GetSSHHostKeys.Route:   "read SSH host keys",
	GetJournal.Route:       "read journal",
	GetStepOutput.Route:    "read step output",
	GetKubeconfig.Route:    "read kubeconfig",
	RecoverLedger.Route:    "recover ledger",
	FollowRecovery.Route:   "follow ledger recovery",
	AbandonSite.Route:      "abandon site",
}
