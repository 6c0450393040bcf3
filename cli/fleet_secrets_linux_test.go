package cli

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p/ledger/secrets"
	"github.com/muster-edge/muster/roles"
)

// Root on shop-0001 has read the repository, and offers its ciphertext as the snapshot key.
func TestSnapshotRestore_DecryptsOnlyThatSitesSnapshotKey(t *testing.T) {
	f := newSimFleet(t, 2)
	machines := f.startAll(2)
	victim, hostile := machines[0], machines[1]
	recorded := func(file string) (sealed secrets.Sealed) {
		require.NoError(t, json.Unmarshal([]byte(f.read(f.path(file))), &sealed))
		return sealed
	}
	seal := func(purpose, site string) secrets.Sealed {
		sealed, err := secrets.Seal(secrets.Label{Purpose: purpose, Site: site}, []byte("secret"), []peer.ID{f.key.ID()})
		require.NoError(t, err)
		return sealed
	}
	restore := func(code int, offered secrets.Sealed) (received string) {
		hostile.with(func() { hostile.snapshotKey = offered.Sealed })
		f.require(code, "", strings.Fields("--site shop-0001 --node box snapshot restore daily --yes --timeout 0")...)
		hostile.with(func() { received = hostile.received })
		return received
	}
	for _, offered := range []secrets.Sealed{
		recorded("tokens/shop-0000.json"), recorded("tokens/shop-0001.json"), recorded("relays/r1.json"),
		seal("recovery-key/"+victim.id, "shop-0000"), seal(roles.SecretSnapshotKey, victim.site),
	} {
		require.Empty(t, restore(api.ExitRefused, offered))
	}
	require.Equal(t, "secret", restore(api.ExitOK, seal(roles.SecretSnapshotKey, hostile.site)))
}
