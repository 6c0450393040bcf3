package config

import (
	"crypto/ed25519"
	"errors"
	"slices"
	"strings"

	"filippo.io/age/agessh"
	"github.com/libp2p/go-libp2p/core/peer"
	"golang.org/x/crypto/ssh"

	"github.com/muster-edge/muster/config/stagespec"
	"github.com/muster-edge/muster/config/tree"
)

// EncryptsDisk reports whether the configuration requests disk encryption.
func (c *Config) EncryptsDisk() bool { return len(c.Install.EncryptedPartitions) > 0 }

// LoadEncryption reports whether a new disk must be encrypted, and returns the recipients of its recovery key in
// authorized_keys format. Like [LoadStages], it ignores errors in other settings, which a config drive may yet complete.
// It fails if an unreadable file leaves the answer open.
func LoadEncryption(src Sources) (encrypt bool, recipients []string, _ error) {
	stages, err := LoadStages(src)
	if err != nil {
		return false, nil, err
	}
	if stages.Unreadable {
		return false, nil, errors.New("a configuration file is unreadable, and may request encryption. " +
			"Run `muster config show` to find it")
	}
	setting := stages.Root.Get("install").Get("encrypted_partitions")
	return setting != nil && !setting.IsZero(), recoveryRecipients(*stages), nil
}

// recoveryRecipients returns the keys of everyone who is root on the machine: the admins in p2p.users, and the SSH keys
// of [stagespec.Stages.AdminKeys]. It omits ECDSA keys and keys on hardware tokens, which can only sign.
func recoveryRecipients(stages stagespec.Stages) (lines []string) {
	keys := stages.AdminKeys()
	if list := stages.Root.Get("p2p").Get("users"); list.Is(tree.List) {
		for _, user := range new(decoder).decodeRemoteUsers("p2p.users", list) {
			if key, err := user.sshKey(); err == nil && user.Role == "admin" {
				keys = append(keys, key)
			}
		}
	}
	for _, key := range keys {
		line := strings.TrimSpace(string(ssh.MarshalAuthorizedKey(key)))
		if _, err := agessh.ParseRecipient(line); err == nil {
			lines = append(lines, line)
		}
	}
	slices.Sort(lines)
	return slices.Compact(lines)
}

// sshKey returns the Ed25519 key inside the user's ID.
func (u RemoteUser) sshKey() (ssh.PublicKey, error) {
	id, err := peer.Decode(u.Key)
	if err != nil {
		return nil, err
	}
	public, err := id.ExtractPublicKey()
	if err != nil {
		return nil, err
	}
	raw, err := public.Raw()
	if err != nil {
		return nil, err
	}
	return ssh.NewPublicKey(ed25519.PublicKey(raw))
}
