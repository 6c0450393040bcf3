package api

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/baselinetest"
)

func TestBaseline_FormatsAreCompatible(t *testing.T) {
	b := baselinetest.Open(t)
	endpoints := []interface{ check(*baselinetest.Fixtures) }{
		GetMe, GetSite, GetStatus, GetSummary, GetNodes, GetEvents, GetLedger, GetPolicy, GetDNS, GetRollout,
		GetSnapshots, GetRestore, GetUsers, GetConfig, GetStats, GetRecovery, GetMetrics, IssueCertificate, GetLog,
		SetDNS, RemoveDNS, ChangeMember, Reboot, TakeSnapshot, SetOutOfService, ChangeRollout, GetConfigText,
		ChangeConfig, GetToken, RotateToken, Revoke, ApproveNode, ConfirmRecovery, MergeSite, RestoreSnapshot,
		GetSnapshotKey, RemoveSnapshot, GetRecoveryKey, AddUser, RemoveUser, GetAudit, RotateTokenOnce, GetRescue,
		GetSSHHostKeys, GetJournal, GetKubeconfig, RecoverLedger, FollowRecovery, AbandonSite, SetFleet, GetTPMEventLog,
		GetStepOutput, UploadImage, ShutDown, ExportSnapshot, ImportSnapshot,
	}
	require.Len(t, endpoints, len(routes), "list every endpoint")
	for _, e := range endpoints {
		e.check(b)
	}
	b.JSON("protocol "+Protocol+" error", ErrorResponse{})
	b.JSON("file events.jsonl", Event{})
}

func (e Endpoint[Req, Resp]) check(b *baselinetest.Fixtures) {
	name := "protocol " + Protocol + " " + e.Route
	if _, body := requestParts(new(Req)); body != nil {
		b.StrictJSON(name+" request", body)
	}
	if _, isFile := any(new(Resp)).(*Download); !isFile {
		b.JSON(name+" response", new(Resp))
	}
}
