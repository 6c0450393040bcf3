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

// Window is an enrolment period: it admits a limited number of machines without approval, until a deadline. The limit
// applies to machines, not requests, so a machine that loses power and returns with a new key is not counted twice.
//
// The window is persisted before a machine receives the configuration, so that a restarted server neither exceeds the
// limit nor installs a machine twice.
type Window struct {
	max    int
	path   string
	notify func(machine, msg string)
	now    func() time.Time

	mu    sync.Mutex
	state windowState
}

// windowState is the persisted form of a Window.
type windowState struct {
	Opened   time.Time `json:"opened"`
	Deadline time.Time `json:"deadline"` // zero if the window is closed
	Machines []*entry  `json:"machines"`
}

// entry tracks a machine that has sent a request.
type entry struct {
	Installation
	// Counted is true if the machine counts towards this window's limit. Machines admitted by earlier windows do not.
	Counted bool `json:"counted"`
	// Proofs holds the hashes of the machine's secrets, newest last. It is empty until the machine receives the
	// configuration. A restarted installer has a new secret, while the system on disk may have an earlier one.
	Proofs [][]byte `json:"proofs"`

	offered, hinted bool
	written         bool   // the disk was written after the last configuration fetch
	declined        bool   // it booted from this server but has another OS
	lastMessage     string // the last notification about this machine
}

const (
	// maxEntries limits the state that unauthenticated clients can create.
	maxEntries   = 1024
	maxStateSize = 16 << 20 // bytes on disk
	maxProofs    = 8
	// offerTimeout is how long a machine has to act on an offer. The slowest firmware waits 15 s for more offers.
	offerTimeout = 30 * time.Second
	// restartGracePeriod is how long a machine has to boot from its newly written disk. Firmware that tries the network
	// first sends requests during that time, which must be ignored. A later request means that the disk does not boot.
	restartGracePeriod = 5 * time.Minute
)

// OpenWindow opens a window for the given number of machines and duration, creating the file at path if necessary. An
// interrupted window resumes with its original start time and admitted machines. notify receives progress messages, and
// is never called concurrently.
func OpenWindow(path string, machines int, duration time.Duration, notify func(machine, msg string)) (*Window, error) {
	// Use the wall clock, which keeps running while a laptop is suspended.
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
		return nil, fmt.Errorf("read the list of installed machines: %w; if you delete %s, all machines are "+
			"treated as new", err,
			path)
	}
	start := now()
	if start.Before(w.state.Deadline) && !start.Before(w.state.Opened) { // resume, possibly with a later deadline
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

// Deadline returns the time at which the window expires.
func (w *Window) Deadline() time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.state.Deadline
}

// Installations returns the machines of this window, and those that sent requests but were not admitted.
func (w *Window) Installations() []Installation {
	w.mu.Lock()
	defer w.mu.Unlock()
	all := []Installation{}
	for _, e := range w.state.Machines {
		if e.Counted || (e.Proofs == nil && e.Step != "") {
			i := e.Installation
			i.WaitingFor = append([]string{}, i.WaitingFor...) // encode as [] rather than null
			all = append(all, i)
		}
	}
	return all
}

// count returns the number of this window's machines that match.
func (w *Window) count(match func(*entry) bool) (n int) {
	for _, e := range w.state.Machines {
		if e.Counted && match(e) {
			n++
		}
	}
	return n
}

func (w *Window) admitted() int { return w.count(func(*entry) bool { return true }) }

// poll sends hint as a notification for each machine that ignores the server's boot offers. It reports whether the
// maximum number of machines has joined.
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

// close closes the window if the maximum number of machines has been installed, so that the next window starts from
// zero. Otherwise it returns false and the window stays open.
func (w *Window) close() (bool, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.count(func(e *entry) bool { return e.IsDone() }) < w.max {
		return false, nil
	}
	w.state.Deadline = time.Time{}
	return true, w.save()
}

// offer records a boot request and reports whether to reply to it.
func (w *Window) offer(c bootClient) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	e := w.entryFor([]string{c.mac})
	refusal := c.unsupported
	if refusal == "" {
		refusal = w.bootRefusal(e)
	}
	if e.offered = refusal == ""; !e.offered {
		w.notifyOnce(e, "boot request ignored: "+refusal)
		if e.Step == "" {
			e.Step, e.WaitingFor = StepRequesting, []string{refusal}
		}
	} else if c.kind != clientIPXE || e.Step == "" { // iPXE repeats the request mid-boot
		w.advance(e, StepRequesting, fmt.Sprintf("requested a network boot (%s)", c.kind))
	}
	return e.offered
}

// bootRefusal returns why a machine gets no boot offer, or "" if it gets one.
func (w *Window) bootRefusal(e *entry) string {
	switch {
	case e.IsDone():
		return "already installed, so it boots from its disk"
	case e.Step == StepRestarting && w.now().Sub(e.Since) < restartGracePeriod:
		return "the image has been written, so it boots from its disk"
	case e.declined:
		return "the installation was skipped, so it boots its existing system; to install it, fix the reported problem " +
			"and rerun the command on the server"
	}
	return w.configRefusal(e)
}

// configRefusal returns why a machine gets no configuration, or "" if it can be admitted.
func (w *Window) configRefusal(e *entry) string {
	switch {
	case !w.now().Before(w.state.Deadline):
		return fmt.Sprintf("the enrolment period expired at %s; rerun the "+
			"command on the server", w.state.Deadline.Format(time.TimeOnly))
	case !e.Counted && w.admitted() >= w.max:
		return fmt.Sprintf("the machine limit is reached (%d of %d); raise it with --max", w.admitted(), w.max)
	}
	return ""
}

// refusedError is a rejection that a retry will not change.
type refusedError string

func (r refusedError) Error() string { return string(r) }

// recordStep records a machine's download progress.
func (w *Window) recordStep(mac string, step Step, msg string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if e := w.entryFor([]string{mac}); !e.IsDone() {
		w.advance(e, step, msg)
	}
}

// isRefused reports whether a machine is denied boot files, even if the site's DHCP server sent it here.
func (w *Window) isRefused(c bootClient) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return c.unsupported != "" || w.bootRefusal(w.entryFor([]string{c.mac})) != ""
}

// admit counts a machine towards the limit, and saves the window before it returns. The error is meant for the
// machine's console.
func (w *Window) admit(m Machine, proof []byte) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	e := w.entryFor(m.MACs)
	refusal := w.configRefusal(e)
	if e.IsDone() {
		refusal = "this machine is already installed; boot it from its disk (to reinstall, see " +
			"docs/guides/install.md#install-over-the-network-pxe)"
	}
	if refusal != "" {
		w.notifyOnce(e, "configuration request refused: "+refusal)
		return refusedError(refusal)
	}
	before := *e
	e.UUID, e.Counted, e.ConfigFetches = m.UUID, true, e.ConfigFetches+1
	e.Proofs = append(slices.Clone(e.Proofs[max(0, len(e.Proofs)+1-maxProofs):]), proof)
	w.mergeEntries(e, m.MACs)
	e.declined, e.written = false, false // it may be a manual installation
	e.setStep(StepInstalling, w.now())
	if err := w.save(); err != nil {
		*e = before
		w.notifyOnce(e, "configuration request refused: "+err.Error())
		return errors.New("the server failed to record this machine's admission; see the server's output")
	}
	msg := fmt.Sprintf("installing; %d of %d machines have received the configuration", w.admitted(), w.max)
	if e.ConfigFetches > 1 {
		msg += fmt.Sprintf("; this machine has fetched it %d times, so the machine either rebooted or is "+
			"being impersonated", e.ConfigFetches)
	}
	// This message is the only sign that an attacker is impersonating the machine, so it bypasses the deduplication in
	// notifyOnce.
	w.notify(e.Name(), msg)
	e.lastMessage = msg
	return nil
}

// recordWritten records that a machine is rebooting from its disk.
func (w *Window) recordWritten(m Machine) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	e := w.entryFor(m.MACs)
	if !e.IsDone() {
		w.advance(e, StepRestarting, "image written; rebooting from its disk")
	}
	// Stop offering if an earlier server installed the machine, or if it PXE-booted again before trying its disk. Some
	// machines take minutes to reboot.
	e.declined, e.written = e.Proofs == nil || e.written, true
	if e.Proofs == nil {
		return nil // nothing to persist, and unauthenticated clients must not cause disk writes
	}
	return w.save()
}

// recordDeclined records that a machine boots its existing OS. The record is kept only until the server exits, because
// the user may have fixed the problem by the next run.
func (w *Window) recordDeclined(m Machine, reason string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if e := w.entryFor(m.MACs); !e.IsDone() {
		e.declined = true
		w.advance(e, StepSkipped, "not installed; booting its existing system: "+reason)
		e.WaitingFor = []string{reason}
	}
}

// recordInstalled records the status reported by an installed system.
func (w *Window) recordInstalled(m Machine, secret []byte, s State) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	e, proof := w.entryFor(m.MACs), sha256.Sum256(secret)
	if !slices.ContainsFunc(e.Proofs, func(p []byte) bool { return subtle.ConstantTimeCompare(proof[:], p) == 1 }) {
		return refusedError("this server did not install this machine")
	}
	e.Hostname = s.Hostname
	e.Counted = e.Counted || (!e.IsDone() && w.admitted() < w.max) // adopt an installation that an earlier window began
	if s.Joined {
		w.advance(e, StepJoined, "joined the site")
	} else {
		w.advance(e, StepInstalled, "installed and booted from its disk")
	}
	waitingFor := s.Conditions.Strings()
	if !slices.Equal(e.WaitingFor, waitingFor) && len(waitingFor) > 0 {
		w.notifyOnce(e, "waiting: "+strings.Join(waitingFor, " "))
	}
	e.WaitingFor = waitingFor
	return w.save()
}

// entryFor returns the entry with any of the MAC addresses, creating one if necessary. It prefers entries that have
// received the configuration.
func (w *Window) entryFor(macs []string) *entry {
	for _, admitted := range []bool{true, false} {
		for _, e := range w.state.Machines {
			if (e.Proofs != nil) == admitted && e.hasAnyMAC(macs) {
				return e
			}
		}
	}
	if len(w.state.Machines) >= maxEntries { // evict the oldest entry that was not admitted
		if i := slices.IndexFunc(w.state.Machines, func(e *entry) bool { return e.Proofs == nil }); i >= 0 {
			w.state.Machines = slices.Delete(w.state.Machines, i, i+1)
		}
	}
	e := &entry{Installation: Installation{Machine: Machine{MACs: slices.Clone(macs)}, Since: w.now()}}
	w.state.Machines = append(w.state.Machines, e)
	return e
}

// mergeEntries merges the entries of individual NICs once a machine reports all its MAC addresses.
func (w *Window) mergeEntries(e *entry, macs []string) {
	w.state.Machines = slices.DeleteFunc(w.state.Machines, func(other *entry) bool {
		return other != e && other.Proofs == nil && other.hasAnyMAC(macs)
	})
	for _, mac := range macs { // append, because the first MAC address is the display name
		if !slices.Contains(e.MACs, mac) && len(e.MACs) < maxMACs {
			e.MACs = append(e.MACs, mac)
		}
	}
}

// advance records the step, and sends msg if the step has changed.
func (w *Window) advance(e *entry, step Step, msg string) {
	if e.Step != step {
		e.setStep(step, w.now())
		w.notifyOnce(e, msg)
	}
}

// notifyOnce sends msg unless it repeats the previous message, because a refused machine retries every few seconds. Do
// not use it to report that the configuration was served.
func (w *Window) notifyOnce(e *entry, msg string) {
	if e.lastMessage != msg {
		e.lastMessage = msg
		w.notify(e.Name(), msg)
	}
}

func (e *entry) setStep(step Step, now time.Time) {
	e.Step, e.Since, e.WaitingFor, e.hinted = step, now, nil, false
}

// save persists the window and the machines that have received the configuration.
func (w *Window) save() error {
	persisted := w.state
	persisted.Machines = slices.DeleteFunc(slices.Clone(w.state.Machines), func(e *entry) bool { return e.Proofs == nil })
	return durable.WriteJSON(w.path, persisted)
}
