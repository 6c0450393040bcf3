package disk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/upgrade/diskcrypt"
	"github.com/muster-edge/muster/upgrade/unlock"
)

// PeerUnlock selects the peers that unlock the encrypted disk at boot, and the peers whose disks this machine helps to
// unlock. They are on the same link, and the disk cannot be unlocked without them. No peer answers a revoked machine.
type PeerUnlock struct {
	controller.Env

	// Path is the lock's file, which exists if the disk is encrypted. Open loads it.
	Path string
	Open func(path string) (Lock, error)
	// KeyPath is the file with the disk's key, on an encrypted partition. Without it, changing the peers needs a peer's
	// help.
	KeyPath string
	Witness WitnessSource
	// WitnessMarkerPath is the file that stores the witness's spec once that witness has been an unlock peer.
	WitnessMarkerPath string

	// Only Reconcile uses these.
	lock Lock
	// needsWitness is set if the site's current witness has ever been an unlock peer, regardless of whether it still
	// responds.
	needsWitness bool
	// candidates are the lock IDs of the last discovery, which ran at lastDiscovery.
	candidates    []string
	lastDiscovery time.Time
	// lastPeerCheck is when the peers were last probed. warnings holds the result.
	lastPeerCheck               time.Time
	witnessSilence, linkSilence silenceTimer
	warnings                    condition.List

	mu       sync.Mutex
	identity unlock.Identity
	claim    roles.Disk
	method   *api.DiskUnlock // nil until the lock has been read
	hint     api.DiskUnlockHint
}

// WitnessSource returns the site's witness. *WitnessUnlock implements it.
type WitnessSource interface {
	Peer() (WitnessPeer, error)
}

// Lock protects the disk's key. See [unlock.Lock].
type Lock interface {
	Reload() error
	Identity() unlock.Identity
	Sign(digest [32]byte) ([]byte, error)
	HasTPM() bool
	Peers() []string
	SetClients(machines []unlock.Identity) error
	Reachable(ctx context.Context, machines []unlock.Identity) ([]string, error)
	Key(ctx context.Context) ([]byte, error)
	SetPeers(ctx context.Context, diskKey []byte, machines []unlock.Identity) error
	Close() error
}

const (
	// minPeers is the minimum number of unlock peers, including the witness. With only one, the loss of either machine
	// would prevent the other from booting.
	minPeers = 2
	// discoveryInterval is the time between two searches for the same candidates. The search is rate-limited because
	// Reconcile runs after every change in the site, and candidates on another link are never found.
	discoveryInterval = 50 * time.Second
	// discoveryTimeout is the time allowed for all machines on the link to respond.
	discoveryTimeout = 2 * time.Second
	// peerCheckInterval is the time between two probes of the peers, while they are responding.
	peerCheckInterval = 5 * time.Minute
	// silenceWarningDelay is how long peers may be unresponsive before a warning is reported.
	silenceWarningDelay = 10 * time.Minute
	// rekeyTimeout is the time allowed for a peer with a slow TPM to unseal the disk's key.
	rekeyTimeout = 20 * time.Second
)

// Reconcile selects the unlock peers among the members on the same link.
func (u *PeerUnlock) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	err := u.open()
	if errors.Is(err, fs.ErrNotExist) {
		return controller.Result{}, nil
	}
	if err != nil {
		return controller.Result{}, fmt.Errorf("open the disk lock: %w", err)
	}
	revoked := revokedLocks(s.View)
	members, names := u.membersWithLocks(s, revoked)
	witness, err := u.Witness.Peer()
	if err != nil {
		return controller.Result{}, err
	}
	if err := u.loadWitnessMarker(witness.Spec); err != nil {
		return controller.Result{}, err
	}
	// A witness that impersonates a member would be counted twice.
	if _, member := names[witness.Identity.ID()]; member {
		witness.Identity = unlock.Identity{}
	}
	peers := members
	if witness.Identity.Validate() == nil {
		names[witness.Identity.ID()] = "the witness"
		peers = append([]unlock.Identity{witness.Identity}, peers...)
	}
	if isLeaving(s) { // no peer helps a machine that has left
		peers = nil
	}
	hint := hintFor(s)
	// The machine has a new node identity, but its lock still belongs to the former, revoked one. No member would help
	// to unlock the disk at the next boot.
	if revoked[u.lock.Identity().ID()] && !roles.IsRevoked(s.View, s.Self) {
		peers, hint = nil, api.HintResetLock
	}
	// A node that is rebuilding its copy of the ledger sees no members. Keep the existing list of unlock clients,
	// because they may need this node to boot in the meantime.
	if s.IsFounded() {
		err = u.lock.SetClients(members)
	}
	err = errors.Join(err, u.signClaim(s.Self))
	wanted := []string{lockOf(s, s.Self).ID()} // peers respond once the site knows this machine's lock
	for _, m := range peers {
		wanted = append(wanted, m.ID())
	}
	if !slices.Equal(wanted, u.candidates) || time.Since(u.lastDiscovery) >= discoveryInterval {
		u.candidates, u.lastDiscovery = wanted, time.Now()
		err = errors.Join(err, u.selectPeers(ctx, peers, witness))
		err = errors.Join(err, u.checkPeers(ctx, liveLocks(s), witness.Identity))
	}
	u.updateStatus(names, hint)
	if errors.Is(err, unlock.ErrNoResponse) {
		u.Log.Info("no peer responded; the disk's unlock peers are unchanged", "error", err)
		err = nil
	}
	return controller.Result{Conditions: u.warnings}, err
}

// open loads the lock once, because a TPM is slow, and again if the lock has been replaced.
func (u *PeerUnlock) open() error {
	if u.lock != nil {
		if err := u.lock.Reload(); !errors.Is(err, unlock.ErrReplaced) {
			return err
		}
	}
	lock, err := u.Open(u.Path)
	if err != nil {
		return err
	}
	if u.lock != nil {
		err = u.lock.Close()
	}
	u.lock = lock
	return err
}

// signClaim uses the lock to sign a proof that it belongs to this node, once for each lock.
func (u *PeerUnlock) signClaim(self roles.NodeID) (err error) {
	own := u.lock.Identity()
	if identityOf(u.Claim()).Equal(own) {
		return nil
	}
	claim := roles.Disk{SigningKey: own.Sign, SealingKey: own.Seal}
	if claim.Proof, err = u.lock.Sign(claim.ProofDigest(self)); err != nil {
		return fmt.Errorf("sign the public keys of this machine's disk lock: %w", err)
	}
	u.mu.Lock()
	u.claim = claim
	u.mu.Unlock()
	u.Changed()
	return nil
}

// loadWitnessMarker sets needsWitness, and forgets a witness that the site no longer has.
func (u *PeerUnlock) loadWitnessMarker(spec string) error {
	stored, err := os.ReadFile(u.WitnessMarkerPath)
	u.needsWitness = err == nil && roles.SameWitness(string(stored), spec)
	if err == nil && !u.needsWitness {
		err = os.Remove(u.WitnessMarkerPath)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("check whether this machine's disk depends on the witness: %w", err)
	}
	return nil
}

// membersWithLocks returns the locks of the other members, and their node names by lock ID. The locks are in enrolment
// order, so that an attacker who later enrols many identities cannot displace the existing unlock peers.
func (u *PeerUnlock) membersWithLocks(
	s *site.Snapshot, revoked map[string]bool,
) (all []unlock.Identity, names map[string]string) {
	names = map[string]string{}
	byEnrolment := func(a, b roles.Member) int { return cmp.Compare(a.JoinIndex, b.JoinIndex) }
	for _, m := range slices.SortedStableFunc(slices.Values(s.State.Members), byEnrolment) {
		lock := lockOf(s, m.ID)
		// Two nodes share a lock if a disk was moved to another machine. They are one peer.
		_, duplicate := names[lock.ID()]
		own := m.ID == s.Self || lock.Equal(u.lock.Identity())
		gone := m.Removed || revoked[lock.ID()]
		isNew := !own && !duplicate
		if !isNew || gone || lock.Validate() != nil {
			continue
		}
		all = append(all, lock)
		names[lock.ID()] = u.NodeName(m.ID)
	}
	return all, names
}

// isLeaving reports whether this node is being removed from the site, or has been. A revoked node is not leaving: its
// disk stays locked.
func isLeaving(s *site.Snapshot) bool {
	r := s.State.Replacement
	beingRemoved := r != nil && r.Old == s.Self && r.RemoveNode
	leaving := beingRemoved || s.State.Requests[s.Self] == roles.RequestLeave
	return (leaving || roles.IsRemoved(s.View, s.Self)) && !roles.IsRevoked(s.View, s.Self)
}

// selectPeers makes the members on the same link the disk's unlock peers. An offline member remains a peer, but a
// former member does not.
func (u *PeerUnlock) selectPeers(ctx context.Context, members []unlock.Identity, witness WitnessPeer) error {
	current := u.lock.Peers()
	isCurrent := func(m unlock.Identity) bool { return slices.Contains(current, m.ID()) }
	selected := slices.DeleteFunc(slices.Clone(members), func(m unlock.Identity) bool { return !isCurrent(m) })
	if len(selected) < len(members) {
		ctx, cancel := context.WithTimeout(ctx, discoveryTimeout)
		defer cancel()
		present, err := u.lock.Reachable(ctx, members)
		if err != nil {
			return err
		}
		for _, m := range members {
			if !isCurrent(m) && slices.Contains(present, m.ID()) {
				selected = append(selected, m)
			}
		}
	}
	// A witness that no longer offers to unlock is still counted. Otherwise it could downgrade both masters' disks to
	// TPM-only protection.
	witnessStays := slices.ContainsFunc(selected, witness.Identity.Equal)
	witnessWithdrew := u.needsWitness && len(current) > 0 && !witnessStays
	if len(selected) < minPeers && !witnessWithdrew {
		selected = nil
	}
	if witnessStays && len(selected) > 0 && !u.needsWitness {
		if err := durable.WriteFile(u.WitnessMarkerPath, []byte(witness.Spec), 0o600); err != nil {
			return fmt.Errorf("record that this machine's disk depends on the witness: %w", err)
		}
		u.needsWitness = true
	}
	if len(selected) == len(current) && !slices.ContainsFunc(selected, func(m unlock.Identity) bool { return !isCurrent(m) }) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, rekeyTimeout)
	defer cancel()
	key, err := os.ReadFile(u.KeyPath)
	if err != nil {
		key, err = u.lock.Key(ctx)
	}
	if err != nil {
		return err
	}
	return u.lock.SetPeers(ctx, key, selected)
}

// liveLocks returns the locks of the members that are alive according to gossip.
func liveLocks(s *site.Snapshot) (all []unlock.Identity) {
	for _, m := range s.State.Members {
		if _, alive := s.LiveFacts(m.ID); alive {
			all = append(all, lockOf(s, m.ID))
		}
	}
	return all
}

// checkPeers probes whether the unlock peers still respond on the link, and sets warnings if they do not. They may
// still be reachable by IP: the witness may have moved, or the link may have become a VLAN.
func (u *PeerUnlock) checkPeers(ctx context.Context, running []unlock.Identity, witness unlock.Identity) error {
	if time.Since(u.lastPeerCheck) < peerCheckInterval && !u.witnessSilence.isRunning() && !u.linkSilence.isRunning() {
		return nil
	}
	peerIDs := u.lock.Peers()
	expected := slices.DeleteFunc(append(slices.Clone(running), witness), func(m unlock.Identity) bool {
		return !slices.Contains(peerIDs, m.ID())
	})
	ctx, cancel := context.WithTimeout(ctx, discoveryTimeout)
	defer cancel()
	present, err := u.lock.Reachable(ctx, expected)
	if err != nil {
		return err
	}
	u.lastPeerCheck, u.warnings = time.Now(), nil
	noLink := u.linkSilence.observe(len(expected) > 0 && len(present) == 0)
	onlyOneLeft := u.needsWitness && len(peerIDs) == 1
	witnessExpected := onlyOneLeft || slices.Contains(peerIDs, witness.ID())
	noWitness := u.witnessSilence.observe(witnessExpected && !slices.Contains(present, witness.ID()))
	switch {
	case noLink:
		u.warnings = condition.UnlockPeersUnreachable.New().List()
	case noWitness:
		u.warnings = condition.UnlockWitnessUnreachable.New().List()
	}
	return nil
}

// silenceTimer tracks how long a peer has been unresponsive.
type silenceTimer struct{ since time.Time }

func (m *silenceTimer) isRunning() bool { return !m.since.IsZero() }

// observe records whether the peer is unresponsive, and reports whether it has been for silenceWarningDelay.
func (m *silenceTimer) observe(silent bool) bool {
	switch {
	case !silent:
		m.since = time.Time{}
	case !m.isRunning():
		m.since = time.Now()
	}
	return silent && time.Since(m.since) >= silenceWarningDelay
}

// updateStatus stores the status for peers and users. The hint applies only to a disk without unlock peers.
func (u *PeerUnlock) updateStatus(names map[string]string, hint api.DiskUnlockHint) {
	var peers []string
	for _, id := range u.lock.Peers() {
		if name, known := names[id]; known {
			peers = append(peers, name)
		}
	}
	slices.Sort(peers)
	method := &api.DiskUnlock{TPM: u.lock.HasTPM(), Peers: peers}
	if len(peers) > 0 {
		hint = ""
	}
	u.mu.Lock()
	previous := u.method
	sameMethod := previous != nil && previous.TPM == method.TPM && slices.Equal(previous.Peers, peers)
	changed := !sameMethod || u.identity.ID() != u.lock.Identity().ID()
	u.identity, u.method, u.hint = u.lock.Identity(), method, hint
	u.mu.Unlock()
	if changed && previous != nil {
		u.Event("disk", "the disk unlock method changed", method.String())
	}
	if changed {
		u.Changed()
	}
}

// hintFor returns how to protect a disk that has no unlock peers.
func hintFor(s *site.Snapshot) api.DiskUnlockHint {
	switch masters := s.State.Masters(); {
	case len(masters) != 2 || !slices.Contains(masters, s.Self):
		return api.HintAddPeers
	case s.State.Policy.Witness == "":
		return api.HintAddWitness
	}
	return api.HintMoveWitness
}

// Identity returns the keys that peers need to help unlock this machine's disk. It returns the zero value until they
// are known, or if the disk is not encrypted.
func (u *PeerUnlock) Identity() unlock.Identity {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.identity
}

// Claim returns the public keys of the disk's lock with the proof that this node holds it. It returns the zero value
// until the lock has been read, and where no disk is encrypted.
func (u *PeerUnlock) Claim() roles.Disk {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.claim
}

// Method returns what unlocks this machine's disk, or nil if it is not encrypted.
func (u *PeerUnlock) Method() *api.DiskUnlock {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.method
}

// Hint returns what would protect the disk from a thief. It is empty if the disk is protected or not encrypted.
func (u *PeerUnlock) Hint() api.DiskUnlockHint {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.hint
}

// OpenLock opens the lock of this machine's disk with its TPM. The error matches fs.ErrNotExist if the disk is not
// encrypted.
func OpenLock(path string) (Lock, error) {
	if _, err := os.Stat(path); err != nil {
		return nil, err
	}
	sealer, err := unlock.OpenSealer(unlock.TPMDevice)
	if err != nil {
		return nil, err
	}
	lock, err := unlock.Open(path, sealer)
	if err != nil {
		return nil, errors.Join(err, sealer.Close())
	}
	lock.SetLinkFilter(diskcrypt.WorksWhileLocked)
	return sealedLock{lock, sealer}, nil
}

type sealedLock struct {
	*unlock.Lock
	unlock.Sealer
}
