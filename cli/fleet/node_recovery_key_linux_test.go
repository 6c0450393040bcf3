package fleet

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"

	"filippo.io/age"
	"filippo.io/age/agessh"
	"filippo.io/age/armor"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/fleet"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/secrets"
	"github.com/muster-edge/muster/roles"
)

// shop-0001 and shop-0002 are compromised, and try to have the admin decrypt the secrets of shop-0000.
func TestFleetAccept_SavesRecoveryKeysForAdmins(t *testing.T) {
	const key, encrypted = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567", "install.encrypted_partitions: [COS_PERSISTENT]\n"
	f := newSimFleet(t, 3)
	f.write("base.yaml", f.base+encrypted)
	admin, err := agessh.NewEd25519Identity(f.key.Ed25519())
	require.NoError(t, err)
	var machines []*simMachine
	for i, secret := range []string{key, f.token(0).Encode(), key} {
		var file strings.Builder
		armoured := armor.NewWriter(&file)
		w, err := age.Encrypt(armoured, admin.Recipient())
		require.NoError(t, err)
		_, err = io.WriteString(w, secret)
		require.NoError(t, errors.Join(err, w.Close(), armoured.Close()))
		m := f.start(i, i)
		m.with(func() { m.recoveryKey = file.String() })
		machines = append(machines, m)
	}
	f.waitForMachines(3)
	require.Contains(t, f.accept(api.ExitOK, "all").Stderr, "cannot save a recovery key of shop-0001")
	saved := f.read(f.path("recovery/shop-0000.json"))
	require.NotContains(t, saved, key)
	genuine := machines[0]
	genuine.with(func() { genuine.recoveryKey = "" })
	require.Equal(t, key+"\n", f.require(api.ExitOK, "", "--site", "shop-0000", "node", "recovery-key", "box").Stdout)
	require.Contains(t, f.require(api.ExitOK, "", "--site", "shop-0002", "node", "recovery-key", "box").Stderr, genuine.id)
	f.write("recovery/shop-0001.json", strings.Replace(saved, genuine.id, machines[1].id, 1))
	require.Empty(t, f.require(api.ExitFailed, "", "--site", "shop-0001", "node", "recovery-key", "box").Stdout)

	newcomer, err := identity.FromSeed(make([]byte, 32))
	require.NoError(t, err)
	f.write("base.yaml", fmt.Sprintf("%s    - {name: bo, role: admin, key: %s}\n%s", f.base, newcomer.ID(), encrypted))
	for _, m := range machines {
		m.with(func() {
			m.users = append(m.users, api.User{ID: newcomer.ID().String(), Name: "bo", Role: roles.LevelAdmin})
		})
	}
	f.require(api.ExitOK, "", "fleet", "apply", "--yes")
	var records map[string]secrets.Sealed
	require.NoError(t, json.Unmarshal([]byte(f.read(f.path("recovery/shop-0000.json"))), &records))
	text, err := records[genuine.id].Open(secrets.Label{Purpose: "recovery-key/" + genuine.id, Site: "shop-0000"}, newcomer)
	require.NoError(t, err)
	require.Contains(t, string(text), key)
	require.NotContains(t, f.read(f.path("recovery/shop-0001.json")), newcomer.ID().String())

	f.write("recovery/shop-0002.json", saved)
	site, err := f.laptop.Site("shop-0002")
	require.NoError(t, err)
	_, copied := fleet.SavedRecoveryKey(f.laptop, site, genuine.id)
	require.Empty(t, copied)
	f.require(api.ExitOK, "", "fleet", "rename", "shop-0000", "harbour")
	require.Equal(t, key+"\n", f.require(api.ExitOK, "", "--site", "harbour", "node", "recovery-key", "box").Stdout)
}
