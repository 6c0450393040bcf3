package member

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

func TestUnreadableMasterSettings_AreReportedOnWorkersOnly(t *testing.T) {
	s := newSecretsSite(t)
	s.set(roles.KeyConfiguration, roles.Configuration{Target: "a"})
	full := trial.Document{Text: []byte("#cloud-config\nk3s.args: [--etcd-s3-secret-key=S3cret]\n")}
	txn, err := AddConfiguration(s.ledger.View(), decisions.Txn{}, "a", full)
	require.NoError(t, err)
	_, err = s.ledger.Propose(t.Context(), txn)
	require.NoError(t, err)

	master, worker := s.a.ID(), s.c.ID()
	require.Empty(t, UnreadableMasterSettings(s.ledger.View(), master))
	require.Len(t, UnreadableMasterSettings(s.ledger.View(), worker), 1)
	require.Empty(t, UnreadableMasterSettings(sitetest.Site(t), worker))
}
