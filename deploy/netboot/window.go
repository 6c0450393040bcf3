package netboot

import (
	"crypto/sha256"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/muster-edge/muster/internal/durable"
)

// Window is who may come in without a person: so many machines, until some hour. Machines are counted, not their
// requests. One that lost power while it was installed comes back with a new key and takes no second place.
//
// The window is on disk before a machine gets anything, so that a restart of the server neither lets in more than were
// allowed nor installs a machine twice.
type Window struct {
	max    int
	path   string
	notify func(machine, msg string)
	now    func() time.Time

	mu    sync.Mutex
	state windowState
}

// windowState is the file.
type windowState struct {
	Opened   time.Time `json:"opened"`
	Deadline time.Time `json:"deadline"` // zero: it is closed
	Machines []*entry  `json:"machines"`
}

// entry is a machine that asked for something.
type entry struct {
	Installation
	// Counted: it takes one of the places. Machines that earlier windows let in do not.
	Counted bool `json:"counted"`
	// Proofs are hashes of the machine's secrets, the newest last; none while it has no configuration. An installer that
	// was started once more has a new secret, and the system that is on the disk may have an earlier one.
	Proofs [][]byte `json:"proofs"`

	offered, hinted bool
	written         bool   // its disk is written, and it has not got the configuration since
	declined        bool   // it was started by this server, and has another system
	lastMessage     string // of it, last
}

const (
	// maxEntries bounds what strangers can make the server remember.
	maxEntries   = 1024
	maxStateSize = 16 << 20 // bytes on disk
	maxProofs    = 8
	// offerTimeout is how long a machine gets to take up an offer. The slowest firmware waits 15 s for more offers.
	offerTimeout = 30 * time.Second
	// restartGracePeriod is for a machine to start from the disk that it has written. Firmware that tries the network
	// first asks in that time, and must be left alone. One that asks later has a disk that does not start.
	restartGracePeriod = 5 * time.Minute
)

// OpenWindow lets in machines up to a number, for some time. A window that was interrupted goes on: its time began when
// it was opened, and who was let in is counted. Its file is made if it is not there. notify gets what happens to a
// machine, in words, one call at a time.
func OpenWindow(path string, machines int, duration time.Duration, notify func(machine, msg string)) (*Window, error) {
	// By the wall clock, which also goes on while a laptop sleeps.
	return openWindow(path, machines, duration, notify, func() time.Time { return time.Now().Round(0) })
}

func openWindow(
	path string, machines int, duration time.Duration, notify func(machine, msg string), now func() time.Time,
) (*Window, error) {
	w := &Window{max: machines, path: path, notify: notify, now: now}
	text, err := durable.ReadFileLimit(path, maxStateSize)
	if err == nil {
		err = json.Unmarshal(text, &w.state)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read which machines are installed: %w; without the file %s all count as new", err,
			path)
	}
	start := now()
	if start.Before(w.state.Deadline) && !start.Before(w.state.Opened) { // it may last longer than was said first
		if deadline := w.state.Opened.Add(duration); deadline.After(w.state.Deadline) {
			w.state.Deadline = deadline
		}
	} else {
		w.state.Opened, w.state.Deadline = start, start.Add(duration)
		for _, e := range w.state.Machines {
			e.Counted = false
		}
	}
	return w, w.save()
}

// Deadline is when the time is over.
func (w *Window) Deadline() time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.state.Deadline
}

// Installations are the machines of this window, and those that asked and were not let in.
func (w *Window) Installations() []Installation {
	w.mu.Lock()
	defer w.mu.Unlock()
	all := []Installation{}
	for _, e := range w.state.Machines {
		if e.Counted || (e.Proofs == nil && e.Step != "") {
			i := e.Installation
			i.WaitingFor = append([]string{}, i.WaitingFor...) // for JSON
			all = append(all, i)
		}
	}
	return all
}

// count is how many machines of this window are what is asked.
func (w *Window) count(match func(*entry) bool) (n int) {
	for _, e := range w.state.Machines {
		if e.Counted && match(e) {
			n++
		}
	}
	return n
}

func (w *Window) admitted() int { return w.count(func(*entry) bool { return true }) }

// poll says which machines ignore this server, and whether as many have joined as may.
func (w *Window) poll(hint string) (joined bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, e := range w.state.Machines {
		ignoresOffer := e.Step == StepRequesting && e.offered && w.now().Sub(e.Since) >= offerTimeout
		if ignoresOffer && !e.hinted {
			e.hinted, e.WaitingFor = true, []string{hint}
			w.notifyOnce(e, hint)
		}
	}
	return w.count(func(e *entry) bool { return e.Step == StepJoined }) >= w.max
}

// close ends a window whose places are all taken by machines that are installed, so that the next one counts anew. It
// returns false if there are others, for which the window stays open.
func (w *Window) close() (bool, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.count(func(e *entry) bool { return e.IsDone() }) < w.max {
		return false, nil
	}
	w.state.Deadline = time.Time{}
	return true, w.save()
}

// offer notes that a machine wants something to start, and says whether it gets it.
func (w *Window) offer(c bootClient) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	e := w.entryFor([]string{c.mac})
	refusal := c.unsupported
	if refusal == "" {
		refusal = w.bootRefusal(e)
	}
	if e.offered = refusal == ""; !e.offered {
		w.notifyOnce(e, "asks what to start, and gets no answer: "+refusal)
		if e.Step == "" {
			e.Step, e.WaitingFor = StepRequesting, []string{refusal}
		}
	} else if c.kind != clientIPXE || e.Step == "" { // iPXE asks on the way
		w.advance(e, StepRequesting, fmt.Sprintf("asks what to start (%s)", c.kind))
	}
	return e.offered
}

// bootRefusal is why a machine gets nothing to start; empty: it gets it.
func (w *Window) bootRefusal(e *entry) string {
	switch {
	case e.IsDone():
		return "it is installed, and starts from its disk"
	case e.Step == StepRestarting && w.now().Sub(e.Since) < restartGracePeriod:
		return "its disk is written, and it starts from there"
	case e.declined:
		return "it starts what it has; to install it, correct what it says, and run the server's command again"
	}
	return w.configRefusal(e)
}

// configRefusal is why a machine gets no configuration; empty: there is a place for it.
func (w *Window) configRefusal(e *entry) string {
	switch {
	case !w.now().Before(w.state.Deadline):
		return fmt.Sprintf("the time was over at %s; run the server's command again", w.state.Deadline.Format(time.TimeOnly))
	case !e.Counted && w.admitted() >= w.max:
		return fmt.Sprintf("%d of %d machines are let in; a larger --max lets in more", w.admitted(), w.max)
	}
	return ""
}

// refusedError is for a machine that will get the same answer when it asks again.
type refusedError string

func (r refusedError) Error() string { return string(r) }

// recordStep notes what a machine fetches.
func (w *Window) recordStep(mac string, step Step, msg string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if e := w.entryFor([]string{mac}); !e.IsDone() {
		w.advance(e, step, msg)
	}
}

// isRefused says whether a machine gets nothing to start, whatever the site's DHCP server told it.
func (w *Window) isRefused(c bootClient) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return c.unsupported != "" || w.bootRefusal(w.entryFor([]string{c.mac})) != ""
}

// admit gives a machine one of the places, or an error for its console. It is on disk before the machine gets anything.
func (w *Window) admit(m Machine, proof []byte) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	e := w.entryFor(m.MACs)
	refusal := w.configRefusal(e)
	if e.IsDone() {
		refusal = "this machine is installed; start it from its disk " +
			"(docs/install.md#install-machines-from-the-network says how to install it again)"
	}
	if refusal != "" {
		w.notifyOnce(e, "gets no configuration: "+refusal)
		return refusedError(refusal)
	}
	before := *e
	e.UUID, e.Counted, e.ConfigFetches = m.UUID, true, e.ConfigFetches+1
	e.Proofs = append(slices.Clone(e.Proofs[max(0, len(e.Proofs)+1-maxProofs):]), proof)
	w.mergeEntries(e, m.MACs)
	e.declined, e.written = false, false // somebody installs it by hand
	e.setStep(StepInstalling, w.now())
	if err := w.save(); err != nil {
		*e = before
		w.notifyOnce(e, "gets no configuration: "+err.Error())
		return errors.New("the server cannot write down that this machine is let in; its output says why")
	}
	msg := fmt.Sprintf("installs; %d of %d machines have the configuration", w.admitted(), w.max)
	if e.ConfigFetches > 1 {
		msg += fmt.Sprintf(", this one got it %d times: it was restarted, or somebody poses as it", e.ConfigFetches)
	}
	// A thief in the machine's name is seen by this line alone. So it never goes through notifyOnce, which leaves lines
	// out.
	w.notify(e.Name(), msg)
	e.lastMessage = msg
	return nil
}

// recordWritten notes that a machine restarts from its disk.
func (w *Window) recordWritten(m Machine) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	e := w.entryFor(m.MACs)
	if !e.IsDone() {
		w.advance(e, StepRestarting, "has a system on its disk, and restarts from it")
	}
	// An earlier server has installed it, or this one did, and it came back before it tried its disk: some take minutes.
	e.declined, e.written = e.Proofs == nil || e.written, true
	if e.Proofs == nil {
		return nil // nothing of it is kept, and a stranger must not keep this disk busy
	}
	return w.save()
}

// recordDeclined notes that a machine starts what it has. It counts until this server ends: then somebody may have
// corrected what was wrong.
func (w *Window) recordDeclined(m Machine, reason string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if e := w.entryFor(m.MACs); !e.IsDone() {
		e.declined = true
		w.advance(e, StepSkipped, "is not installed, and starts what it has: "+reason)
		e.WaitingFor = []string{reason}
	}
}

// recordInstalled notes what an installed system says of itself.
func (w *Window) recordInstalled(m Machine, secret []byte, s State) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	e, proof := w.entryFor(m.MACs), sha256.Sum256(secret)
	if !slices.ContainsFunc(e.Proofs, func(p []byte) bool { return subtle.ConstantTimeCompare(proof[:], p) == 1 }) {
		return refusedError("this server did not install this machine")
	}
	e.Hostname = s.Hostname
	e.Counted = e.Counted || (!e.IsDone() && w.admitted() < w.max) // this window is to finish what an earlier one began
	if s.Joined {
		w.advance(e, StepJoined, "has joined its site")
	} else {
		w.advance(e, StepInstalled, "is installed, and has started from its disk")
	}
	waitingFor := s.Conditions.Strings()
	if !slices.Equal(e.WaitingFor, waitingFor) && len(waitingFor) > 0 {
		w.notifyOnce(e, "waits: "+strings.Join(waitingFor, "; "))
	}
	e.WaitingFor = waitingFor
	return w.save()
}

// entryFor is what is known of a machine with one of these cards. Its configuration counts more than what it asked for.
func (w *Window) entryFor(macs []string) *entry {
	for _, admitted := range []bool{true, false} {
		for _, e := range w.state.Machines {
			if (e.Proofs != nil) == admitted && e.hasAnyMAC(macs) {
				return e
			}
		}
	}
	if len(w.state.Machines) >= maxEntries { // the first that got nothing makes room
		if i := slices.IndexFunc(w.state.Machines, func(e *entry) bool { return e.Proofs == nil }); i >= 0 {
			w.state.Machines = slices.Delete(w.state.Machines, i, i+1)
		}
	}
	e := &entry{Installation: Installation{Machine: Machine{MACs: slices.Clone(macs)}, Since: w.now()}}
	w.state.Machines = append(w.state.Machines, e)
	return e
}

// mergeEntries makes one machine of the cards that asked one by one, once it says that it has them all.
func (w *Window) mergeEntries(e *entry, macs []string) {
	w.state.Machines = slices.DeleteFunc(w.state.Machines, func(other *entry) bool {
		return other != e && other.Proofs == nil && other.hasAnyMAC(macs)
	})
	for _, mac := range macs { // behind the first, by which people know it
		if !slices.Contains(e.MACs, mac) && len(e.MACs) < maxMACs {
			e.MACs = append(e.MACs, mac)
		}
	}
}

// advance notes the step and tells it, when it is news.
func (w *Window) advance(e *entry, step Step, msg string) {
	if e.Step != step {
		e.setStep(step, w.now())
		w.notifyOnce(e, msg)
	}
}

// notifyOnce tells what happens to a machine, and not the same again and again: a machine that is refused asks every
// few seconds. It is not for what a machine is given.
func (w *Window) notifyOnce(e *entry, msg string) {
	if e.lastMessage != msg {
		e.lastMessage = msg
		w.notify(e.Name(), msg)
	}
}

func (e *entry) setStep(step Step, now time.Time) {
	e.Step, e.Since, e.WaitingFor, e.hinted = step, now, nil, false
}

// save writes what must not be forgotten: who has the configuration.
func (w *Window) save() error {
	persisted := w.state
	persisted.Machines = slices.DeleteFunc(slices.Clone(w.state.Machines), func(e *entry) bool { return e.Proofs == nil })
	return durable.WriteJSON(w.path, persisted)
}
