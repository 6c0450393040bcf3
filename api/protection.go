package api

import (
	"fmt"
	"time"
)

// FaultTolerance describes which master failures Kubernetes and the ledger can currently survive. Nodes are identified
// by hostname. The zero value means that the site has no masters.
type FaultTolerance struct {
	// Failures is the number of masters that may fail.
	Failures int `json:"failures"`
	Masters  int `json:"masters"`
	// Online counts the masters that are serving and up to date.
	Online int `json:"online"`
	// Unready counts the masters that run, but whose Kubernetes does not serve.
	Unready int `json:"unready,omitempty"`
	// Lagging is a master that is serving, but does not have all data yet.
	Lagging string `json:"lagging,omitempty"`
	// Witness is the address of the witness that breaks the tie between two masters.
	Witness string `json:"witness,omitempty"`
	// PlainMajority means that the site has two masters but is configured for more, so it gets no tiebreaker.
	PlainMajority bool `json:"plain_majority,omitempty"`
	// BackupNode stores a backup of the only master's datastore, which was taken at BackupTime.
	BackupNode string    `json:"backup_node,omitempty"`
	BackupTime time.Time `json:"backup_time,omitzero"`
}

func (t FaultTolerance) String() string {
	switch {
	case t.Masters == 0:
		return ""
	case t.BackupNode != "":
		return fmt.Sprintf("none. The site has one master. %s stores a backup of its datastore from %s.",
			t.BackupNode, t.BackupTime.Local().Format(time.DateTime))
	case t.Masters == 1:
		return "none. The site has one master."
	case t.Witness != "":
		return "either master may fail while the witness at " + t.Witness + " is reachable."
	case t.Failures > 0:
		return fmt.Sprintf("%d of %d masters may fail.", t.Failures, t.Masters)
	case t.Lagging != "":
		return "none. " + t.Lagging + " is still catching up."
	case t.Unready > 0:
		return fmt.Sprintf("none. Masters online: %d of %d. Kubernetes serves on %d.", t.Online+t.Unready, t.Masters, t.Online)
	case t.Online < t.Masters:
		return fmt.Sprintf("none. Masters online: %d of %d.", t.Online, t.Masters)
	case t.PlainMajority:
		return "none. Quorum requires both masters. Add a machine, or set `p2p.masters: 2` with a witness, or `p2p.masters: 1`."
	}
	return "none. The tiebreaker is not active yet, or a master does not reach the witness."
}

// DiskEncryption identifies how a machine's disk is encrypted.
type DiskEncryption string

// The kinds of encryption.
const (
	DiskEncryptionNone DiskEncryption = "none"
	DiskEncryptionTPM  DiskEncryption = "tpm"
)

// Describe returns what the encryption protects, for people.
func (e DiskEncryption) Describe() string {
	switch e {
	case DiskEncryptionNone:
		return "The disk is not encrypted, so it can be read if it is stolen. " +
			"Set install.encrypted_partitions to encrypt it (docs/guides/encryption.md)."
	case DiskEncryptionTPM:
		return "The disk is encrypted, and the TPM unlocks it. This protects a stolen disk, but not a stolen machine."
	}
	return string(e)
}

// RecoveryKeyLocation identifies where the recovery key of an encrypted disk is stored.
type RecoveryKeyLocation string

// The locations.
const (
	RecoveryKeyOnNode RecoveryKeyLocation = "node"
	RecoveryKeyInSite RecoveryKeyLocation = "site"
)

// describe returns the location for the node with this hostname.
func (l RecoveryKeyLocation) describe(hostname string) string {
	switch l {
	case RecoveryKeyOnNode:
		return "on no other node. Make sure that you have a copy of /oem/muster-disk/recovery.age."
	case RecoveryKeyInSite:
		return "on every node of the site: muster node recovery-key " + hostname
	}
	return ""
}
