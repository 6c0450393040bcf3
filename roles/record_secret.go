package roles

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// PrefixSecret is the key prefix of sealed secrets.
const PrefixSecret = "secret/"

// Sealed is an encrypted secret that only its recipients can read. It lists the recipients, so that any node can see
// when it must be re-encrypted.
type Sealed struct {
	To   []string `json:"to"`  // peer IDs, sorted
	Data []byte   `json:"age"` // age file, binary
}

// Names under PrefixSecret.
const (
	SecretServerToken = "server-token" // to masters
	SecretAgentToken  = "agent-token"  // to every member
	SecretKubeconfig  = "kubeconfig"   // the admin's, to masters

	SecretSnapshotKey  = "snapshot-key"  // to masters and admins: decrypts datastore backups
	SecretNetworkToken = "network-token" // to every member, after the first rotation

	// These two names are prefixes, to which the name of a configuration slot is appended.
	SecretConfiguration       = "configuration-"        // the worker part of the text, to every member
	SecretMasterConfiguration = "master-configuration-" // the full text if it has more, to masters

	// SecretValues is a prefix, to which the ID of a set of the application's values is appended.
	SecretValues = "values-" // to masters
)

// SecretKey returns the key of a secret.
func SecretKey(name string) string { return PrefixSecret + name }

// checkSecret requires that master secrets are sealed only to masters, so that a worker cannot escalate, and other
// secrets only to members. Admins may also read the snapshot key, because the only master may be lost.
func checkSecret(c change[Sealed]) error {
	name, _, _ := strings.Cut(strings.TrimPrefix(c.key, PrefixSecret), "/") // strip the part number
	mastersOnly := strings.HasPrefix(name, SecretValues) || slices.Contains([]string{
		SecretServerToken, SecretKubeconfig, SecretSnapshotKey,
		SecretMasterConfiguration + ConfigurationSlots[0], SecretMasterConfiguration + ConfigurationSlots[1],
	}, name)
	allNodes := slices.Contains([]string{
		SecretAgentToken, SecretNetworkToken,
		SecretConfiguration + ConfigurationSlots[0], SecretConfiguration + ConfigurationSlots[1],
	}, name)
	if !mastersOnly && !allNodes {
		return fmt.Errorf("the coordinator does not know the secret %q", name)
	}
	readers, err := c.Verifier.Recipients(c.value)
	if err != nil {
		return fmt.Errorf("secret %q: %w", name, err)
	}
	masters := Masters(c.After)
	for _, id := range readers {
		user, _ := LookupUser(c.After, id)
		switch {
		case name == SecretSnapshotKey && user.Level == LevelAdmin:
		case mastersOnly && !slices.Contains(masters, id):
			return fmt.Errorf("secret %q is restricted to masters, and %s is not a master", name, id)
		case !IsMember(c.After, id):
			return fmt.Errorf("secret %q is encrypted to %s, which is not a member", name, id)
		}
	}
	return nil
}

// KeySnapshotKey is the key of the SnapshotKey record.
const KeySnapshotKey = "snapshot_key"

// SnapshotKey records who knows the secret SecretSnapshotKey.
type SnapshotKey struct {
	// Admins are all users to whom the current key was ever sealed.
	Admins []NodeID `json:"admins"`
	// Unsaved is set from a replacement of the key until a user has read the new one.
	Unsaved bool `json:"unsaved"`
}

// IsExposed reports whether a user who knows the key is no longer an admin in v.
func (k SnapshotKey) IsExposed(v View) bool {
	admins := Admins(v)
	return slices.ContainsFunc(k.Admins, func(id NodeID) bool { return !slices.Contains(admins, id) })
}

func checkSnapshotKey(c change[SnapshotKey]) error {
	if !slices.Equal(c.new.Admins, c.old.Admins) && !c.writesKey(SecretKey(SecretSnapshotKey)) {
		return errors.New("the readers of the snapshot key can change only together with the key")
	}
	return nil
}
