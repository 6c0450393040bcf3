package disk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/unlock"
)

// Neighbours has this machine's encrypted disk open only beside others of its site, and has this machine help them. A
// machine that was thrown out of the site is helped by nobody.
type Neighbours struct {
	// Path is where the lock lies if the disk is encrypted, and Open reads it.
	Path string
	Open func(path string) (Lock, error)
	// Kept is the file with the disk's key, among what this machine encrypts. Where there is none, a neighbour has to help
	// whenever neighbours change.
	Kept string
	Name func(roles.NodeID) string
	// Witness returns the site's witness.
	Witness func() (DiskHelper, error)
	// WitnessOnLink is the file that holds the witness's line once that witness has been a neighbour.
	WitnessOnLink string
	Event         func(kind, what, why string)
	Changed       func()
	Log           *slog.Logger

	// Only Run touches these.
	lock Lock
	// needsWitness is set while the site's witness is one that has been a neighbour, whatever it answers now.
	needsWitness bool
	// beside are the machines that it last looked for, and looked is when.
	beside []string
	looked time.Time
	// counted is when it last looked whether its neighbours still answer, and waits what people have to know of that.
	counted                   time.Time
	witnessMissed, linkMissed missed
	waits                     []string

	mu       sync.Mutex
	identity unlock.Identity
	claim    roles.Disk
	opens    string // for people
	advice   string
}

// Lock keeps the key of the disk (unlock.Lock).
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
	// fewest is how many neighbours a disk has at least, the witness among them. With a single one the loss of either machine
	// would keep the other from starting.
	fewest = 2
	// greetPause is between two looks for the same machines. Some may be on another link for good, and Run is called whenever
	// something changes in the site.
	greetPause = 50 * time.Second
	// greetTime is for all machines of the link to answer.
	greetTime = 2 * time.Second
	// countPause is between two looks whether the neighbours still answer, while they did last time.
	countPause = 5 * time.Minute
	// missTime is for how long they may be silent before people hear of it.
	missTime = 10 * time.Minute
	// shareTime is for one of them to open the disk's key, with a slow TPM.
	shareTime = 20 * time.Second
)

// Run looks who belongs to the site, and who of them is on the same link.
func (n *Neighbours) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	err := n.open()
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("the lock of this machine's disk: %w", err)
	}
	revoked := revokedLocks(s.View)
	members, names := n.membersWithLocks(s, revoked)
	witness, err := n.Witness()
	if err != nil {
		return nil, err
	}
	if err := n.recallWitness(witness.Line); err != nil {
		return nil, err
	}
	// A witness that passes itself off as a member would count twice.
	if _, member := names[witness.Identity.ID()]; member {
		witness.Identity = unlock.Identity{}
	}
	beside := trustedLocks(s, members)
	if witness.Identity.Validate() == nil {
		names[witness.Identity.ID()] = "the witness"
		beside = append([]unlock.Identity{witness.Identity}, beside...)
	}
	if leaves(s) { // nobody helps a machine that has left
		beside = nil
	}
	advice := adviceFor(s)
	// The machine has a new identity, and its former one was revoked. No member would help it at the next boot.
	if revoked[n.lock.Identity().ID()] && !roles.IsRevoked(s.View, s.Self) {
		beside, advice = nil, revokedLockAdvice
	}
	// A node whose copy of the decisions is made anew knows no members. They may need it to start, before it gets that
	// copy.
	if s.IsFounded() {
		err = n.lock.SetClients(members)
	}
	err = errors.Join(err, n.prove(s.Self))
	wanted := []string{lockOf(s, s.Self).ID()} // the others answer once the site knows this machine's lock
	for _, m := range beside {
		wanted = append(wanted, m.ID())
	}
	if !slices.Equal(wanted, n.beside) || time.Since(n.looked) >= greetPause {
		n.beside, n.looked = wanted, time.Now()
		err = errors.Join(err, n.choose(ctx, beside, witness))
		err = errors.Join(err, n.count(ctx, running(s), witness.Identity))
	}
	n.note(names, advice)
	if errors.Is(err, unlock.ErrNoResponse) {
		n.Log.Info("no neighbour helps to change who opens the disk: it stays as it is", "error", err)
		err = nil
	}
	return n.waits, err
}

// open reads the lock once, for a TPM takes its time, and again when somebody has made another one.
func (n *Neighbours) open() error {
	if n.lock != nil {
		if err := n.lock.Reload(); !errors.Is(err, unlock.ErrReplaced) {
			return err
		}
	}
	lock, err := n.Open(n.Path)
	if err != nil {
		return err
	}
	if n.lock != nil {
		err = n.lock.Close()
	}
	n.lock = lock
	return err
}

// prove has the lock sign that it belongs to this node, once for each lock.
func (n *Neighbours) prove(self roles.NodeID) (err error) {
	own := n.lock.Identity()
	if identityOf(n.Claim()).Equal(own) {
		return nil
	}
	claim := roles.Disk{SigningKey: own.Sign, SealingKey: own.Seal}
	if claim.Proof, err = n.lock.Sign(claim.ProofDigest(self)); err != nil {
		return fmt.Errorf("sign the public keys of this machine's disk lock: %w", err)
	}
	n.mu.Lock()
	n.claim = claim
	n.mu.Unlock()
	n.Changed()
	return nil
}

// recallWitness sets needsWitness, and forgets a witness that the site no longer has.
func (n *Neighbours) recallWitness(line string) error {
	kept, err := os.ReadFile(n.WitnessOnLink)
	n.needsWitness = err == nil && string(kept) == line
	if err == nil && !n.needsWitness {
		err = os.Remove(n.WitnessOnLink)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("check whether this machine's disk depends on the witness: %w", err)
	}
	return nil
}

// membersWithLocks returns the other members whose disks are encrypted, and by the ID of each what people call it. The
// earliest to enrol come first, so that a later flood of identities gets no place in a lock before them.
func (n *Neighbours) membersWithLocks(
	s *site.Snapshot, revoked map[string]bool,
) (all []unlock.Identity, names map[string]string) {
	names = map[string]string{}
	byEnrolment := func(a, b roles.Member) int { return cmp.Compare(a.JoinIndex, b.JoinIndex) }
	for _, m := range slices.SortedStableFunc(slices.Values(s.State.Members), byEnrolment) {
		lock := lockOf(s, m.ID)
		// Two nodes have one lock when a disk has come to another machine. They are one neighbour.
		_, twice := names[lock.ID()]
		own := m.ID == s.Self || lock.Equal(n.lock.Identity())
		gone := m.Removed || revoked[lock.ID()]
		if own || gone || twice || lock.Validate() != nil {
			continue
		}
		all = append(all, lock)
		names[lock.ID()] = n.Name(m.ID)
	}
	return all, names
}

// trustedLocks returns those of locks that belong to trusted members. Only they become neighbours: a neighbour can help a
// thief, and a disk may come to depend on it, so the token alone must not be enough.
func trustedLocks(s *site.Snapshot, locks []unlock.Identity) []unlock.Identity {
	trusted := map[string]bool{}
	for _, m := range s.State.Members {
		if !m.Removed && s.State.IsTrusted(m) {
			trusted[lockOf(s, m.ID).ID()] = true
		}
	}
	return slices.DeleteFunc(slices.Clone(locks), func(lock unlock.Identity) bool { return !trusted[lock.ID()] })
}

// leaves tells whether the site lets this node go, or has done so. A node that is revoked does not leave: it stays
// locked.
func leaves(s *site.Snapshot) bool {
	r := s.State.Replacement
	goes := s.State.Requests[s.Self] == roles.RequestLeave || r != nil && r.Old == s.Self && r.RemoveNode
	return (goes || roles.IsRemoved(s.View, s.Self)) && !roles.IsRevoked(s.View, s.Self)
}

// choose has the disk open beside all members that are on the same link. One that is away stays a neighbour; one that is
// no member any more does not.
func (n *Neighbours) choose(ctx context.Context, members []unlock.Identity, witness DiskHelper) error {
	was := n.lock.Peers()
	isOne := func(m unlock.Identity) bool { return slices.Contains(was, m.ID()) }
	stay := slices.DeleteFunc(slices.Clone(members), func(m unlock.Identity) bool { return !isOne(m) })
	if len(stay) < len(members) {
		ctx, cancel := context.WithTimeout(ctx, greetTime)
		defer cancel()
		here, err := n.lock.Reachable(ctx, members)
		if err != nil {
			return err
		}
		for _, m := range members {
			if !isOne(m) && slices.Contains(here, m.ID()) {
				stay = append(stay, m)
			}
		}
	}
	// A witness that withdraws its help still counts. Otherwise it could reduce both masters to their TPMs alone.
	witnessStays := slices.ContainsFunc(stay, witness.Identity.Equal)
	witnessWithdrew := n.needsWitness && len(was) > 0 && !witnessStays
	if len(stay) < fewest && !witnessWithdrew {
		stay = nil
	}
	if witnessStays && len(stay) > 0 && !n.needsWitness {
		if err := durable.WriteFile(n.WitnessOnLink, []byte(witness.Line), 0o600); err != nil {
			return fmt.Errorf("record that this machine's disk depends on the witness: %w", err)
		}
		n.needsWitness = true
	}
	if len(stay) == len(was) && !slices.ContainsFunc(stay, func(m unlock.Identity) bool { return !isOne(m) }) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, shareTime)
	defer cancel()
	key, err := os.ReadFile(n.Kept)
	if err != nil {
		key, err = n.lock.Key(ctx)
	}
	if err != nil {
		return err
	}
	return n.lock.SetPeers(ctx, key, stay)
}

// running returns the locks of the members that gossip sees alive.
func running(s *site.Snapshot) (all []unlock.Identity) {
	for _, m := range s.State.Members {
		if _, alive := s.LiveFacts(m.ID); alive {
			all = append(all, lockOf(s, m.ID))
		}
	}
	return all
}

// count looks whether those on whom the disk counts still answer on the link, and notes what to do if they do not. They
// may answer at their addresses all the same: the witness from another place, members once somebody has made the link a
// VLAN.
func (n *Neighbours) count(ctx context.Context, running []unlock.Identity, witness unlock.Identity) error {
	if time.Since(n.counted) < countPause && !n.witnessMissed.is() && !n.linkMissed.is() {
		return nil
	}
	neighbours := n.lock.Peers()
	expected := slices.DeleteFunc(append(slices.Clone(running), witness), func(m unlock.Identity) bool {
		return !slices.Contains(neighbours, m.ID())
	})
	ctx, cancel := context.WithTimeout(ctx, greetTime)
	defer cancel()
	here, err := n.lock.Reachable(ctx, expected)
	if err != nil {
		return err
	}
	n.counted, n.waits = time.Now(), nil
	noLink := n.linkMissed.tooLong(len(expected) > 0 && len(here) == 0)
	onlyOneLeft := n.needsWitness && len(neighbours) == 1
	witnessExpected := onlyOneLeft || slices.Contains(neighbours, witness.ID())
	noWitness := n.witnessMissed.tooLong(witnessExpected && !slices.Contains(here, witness.ID()))
	switch {
	case noLink:
		n.waits = []string{"no neighbour answers on this machine's link any more, so its disk stays locked at its next start: " +
			"give them a link without VLAN tags again, and let UDP port 4850 in; or have the recovery key at hand (docs/encryption.md)"}
	case noWitness:
		n.waits = []string{"the witness does not answer on this machine's link any more: if the other master is lost, this machine's " +
			"disk stays locked at its next start; switch the witness on, there, and let UDP port 4850 in"}
	}
	return nil
}

// missed is since when somebody does not answer.
type missed struct{ since time.Time }

func (m *missed) is() bool { return !m.since.IsZero() }

// tooLong notes whether somebody is silent now, and tells whether that has been so for missTime.
func (m *missed) tooLong(silent bool) bool {
	switch {
	case !silent:
		m.since = time.Time{}
	case !m.is():
		m.since = time.Now()
	}
	return silent && time.Since(m.since) >= missTime
}

// note keeps what others and people are told. Advice is for a disk without neighbours.
func (n *Neighbours) note(names map[string]string, advice string) {
	var beside []string
	for _, id := range n.lock.Peers() {
		if name, known := names[id]; known {
			beside = append(beside, name)
		}
	}
	slices.Sort(beside)
	opens := opensWith(n.lock.HasTPM(), beside)
	if len(beside) > 0 {
		advice = ""
	}
	n.mu.Lock()
	changed, was := n.opens != opens || n.identity.ID() != n.lock.Identity().ID(), n.opens
	n.identity, n.opens, n.advice = n.lock.Identity(), opens, advice
	n.mu.Unlock()
	if changed && was != "" {
		n.Event("disk", "this machine's disk opens in another way", opens)
	}
	if changed {
		n.Changed()
	}
}

// maxNamed is how many neighbours a sentence names.
const maxNamed = 3

// opensWith says what opens the disk, and who therefore gets at its data.
func opensWith(hasTPM bool, neighbours []string) string {
	beside := ""
	switch {
	case len(neighbours) > maxNamed:
		beside = fmt.Sprintf("one of %d machines on its link", len(neighbours))
	case len(neighbours) == 1:
		beside = neighbours[0] + " on its link"
	case len(neighbours) > 1:
		last := len(neighbours) - 1
		beside = strings.Join(neighbours[:last], ", ") + " or " + neighbours[last] + " on its link"
	}
	switch {
	case hasTPM && beside != "":
		return "with its TPM and " + beside + ": a thief needs two machines"
	case hasTPM:
		return "with its TPM alone: a thief needs the whole machine, and not only the disk"
	case beside != "":
		return "with " + beside + ": a thief of the disk needs a way to them, since this machine has no TPM"
	}
	return "by itself, for everybody: this machine has no TPM, and fewer than two neighbours whose disks are encrypted"
}

// PlainAdvice is for a machine whose disk is not encrypted.
const PlainAdvice = "a thief of the disk has its data; " +
	"install.encrypted_partitions turns encryption on (docs/encryption.md)"

const revokedLockAdvice = "no other machine helps, because the lock belonged to a revoked node. " +
	"`muster reset` wipes the data and creates a new lock"

// adviceFor says what would help a machine whose disk has no neighbours.
func adviceFor(s *site.Snapshot) string {
	const gain = "and a thief of this machine would need another one, too (docs/encryption.md)"
	switch masters := s.State.Masters(); {
	case len(masters) != 2 || !slices.Contains(masters, s.Self):
		return "have two approved nodes (`muster node approve`) with encrypted disks on its link, " +
			"by cable and without VLAN tags or LACP, " + gain
	case s.State.Policy.Witness == "":
		return "have `muster witness` run on the link of both masters, " + gain
	}
	return "the site's witness does not answer on this machine's link: have it run there, " + gain
}

// Identity is what others need to help this machine open its disk; the zero value before that is known, or where no disk is
// encrypted.
func (n *Neighbours) Identity() unlock.Identity {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.identity
}

// Claim returns the public keys of the disk's lock with the proof that this node holds it. It returns the zero value
// until the lock has been read, and where no disk is encrypted.
func (n *Neighbours) Claim() roles.Disk {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.claim
}

// Opens says what opens this machine's disk, for people; "" where it is not encrypted.
func (n *Neighbours) Opens() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.opens
}

// Advice says what would protect the data of this machine against a thief, "" where it is protected or not encrypted.
func (n *Neighbours) Advice() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.advice
}

// OpenLock returns the lock of this machine's disk, with its TPM. The error is fs.ErrNotExist where the disk is not
// encrypted.
func OpenLock(path string) (Lock, error) {
	if _, err := os.Stat(path); err != nil {
		return nil, err
	}
	chip, err := unlock.OpenSealer(unlock.TPMDevice)
	if err != nil {
		return nil, err
	}
	lock, err := unlock.Open(path, chip)
	if err != nil {
		return nil, errors.Join(err, chip.Close())
	}
	lock.SetLinkFilter(upgrade.WorksWhileLocked)
	return withChip{lock, chip}, nil
}

type withChip struct {
	*unlock.Lock
	unlock.Sealer
}
