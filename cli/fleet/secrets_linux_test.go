package fleet

import (
	"encoding/json"
	"os"
	"strings"
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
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

// useFakeSOPS installs a sops that decrypts [ciphertext] to plain-eA.
func useFakeSOPS(t *testing.T) {
	dir := t.TempDir()
	script := "#!/bin/sh\n" + `sed -E '/^sops:/d; s/ENC\[AES256_GCM,data:(\w*)[^]]*\]/plain-\1/' "$2"`
	require.NoError(t, os.WriteFile(dir+"/sops", []byte(script), 0o700))
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
}

// The branch pins its author's machine, and copies another site's secrets. That machine claims to have the branch.
func TestSitesApply_SendsSecretsOnlyOnceConfirmed(t *testing.T) {
	f := newSimFleet(t, 1)
	forbidSOPS(t)
	m := f.startAll(1)[0]
	f.write("sites/shop-0000.sops.yaml", encryptedFile)
	commit := commitAll(t, f.laptop.SitesDir())
	m.with(func() { m.fleet = roles.Fleet{Revision: 1, Source: roles.Source{Commit: commit}} })
	apply := func(code int, flags ...string) (output, received string) {
		m.with(func() { m.received = "" })
		r := f.require(code, "n\n", append([]string{"fleet", "apply"}, flags...)...)
		m.with(func() { received = m.received })
		return r.Stdout + r.Stderr, received
	}
	clitest.FakeTerminal(t)
	for code, flags := range map[int][]string{api.ExitOK: {"--dry-run", "--yes"}, api.ExitRefused: nil} {
		output, received := apply(code, flags...)
		require.Contains(t, output, "! + pins: "+m.id)
		require.Contains(t, received, "paymentKey: an-encrypted-value")
	}
	useFakeSOPS(t)
	apply(api.ExitOK, "--yes")
	m.with(func() { require.Contains(t, m.config, "paymentKey: plain-eA") })

	// An unchanged secret is whatever the site says, so a guess gets no answer.
	forbidSOPS(t)
	m.with(func() { m.config = strings.Replace(m.config, "plain-eA", "guess", 1) })
	f.write("sites/shop-0000.yaml", "p2p.loglevel: warn")
	output, received := apply(api.ExitOK, "--dry-run")
	require.Contains(t, received, "paymentKey: guess")
	require.NotContains(t, output, "paymentKey")
	require.NotContains(t, output, m.id)

	f.write("sites/shop-0000.sops.yaml", strings.Replace(encryptedFile, "eA", "eQ", 1))
	output, received = apply(api.ExitOK, "--dry-run")
	require.Contains(t, output, "~ applications.values.till.paymentKey: redacted -> redacted")
	require.Contains(t, received, "paymentKey: an-encrypted-value")
}

func TestUserRemove_NamesRecipientAndSecrets(t *testing.T) {
	f := newSimFleet(t, 1)
	forbidSOPS(t)
	m, bob := f.startAll(1)[0], identitytest.PeerID(t, 1).String()
	m.with(func() { m.users = append(m.users, api.User{ID: bob, Name: "bob", Role: roles.LevelAdmin}) })
	f.write("base.yaml", f.base+adminLine("bob", bob))
	f.write(".sops.yaml", "- age1a # anna\n- age1b # bob\n- age1c # bobby\n")
	f.write("sites/shop-0000.sops.yaml", encryptedFile)
	out := f.require(api.ExitOK, "", "--sites", "all", "user", "remove", "bob", "--yes").Stderr
	require.Contains(t, out, `.sops.yaml: "- age1b # bob". `)
	require.Contains(t, out, "applications.values.till.paymentKey in sites/shop-0000.sops.yaml\n")
}

// The site is offline, so no setting changes.
func TestSitesApply_AsksBeforeEncryptingTokenToNewAdmin(t *testing.T) {
	f := newSimFleet(t, 1)
	author := identitytest.PeerID(t, 1).String()
	f.write("sites/shop-0000.yaml", "p2p.users:\n"+adminLine("mallory", author))
	r := f.require(api.ExitUsage, "", "fleet", "apply")
	require.Contains(t, r.Stdout+r.Stderr, "! + recipient: "+author)
	require.NotContains(t, f.read(f.path("tokens/shop-0000.json")), author)
	f.require(api.ExitTimeout, "", "fleet", "apply", "--yes")
	require.Contains(t, f.read(f.path("tokens/shop-0000.json")), author)
}

func TestSitesApply_DecryptsOnlySelectedSites(t *testing.T) {
	f := newSimFleet(t, 2)
	forbidSOPS(t)
	f.startAll(2)
	f.write("sites/shop-0001.sops.yaml", encryptedFile)
	f.require(api.ExitOK, "", "fleet", "apply", "shop-0000", "--yes")
}
