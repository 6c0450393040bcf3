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
	max  int
	path string
	tell func(who, what string)
	now  func() time.Time

	mu    sync.Mutex
	state window
}

// window is the file.
type window struct {
	Opened   time.Time `json:"opened"`
	Ends     time.Time `json:"ends"` // zero: it is closed
	Machines []*guest  `json:"machines"`
}

// guest is a machine that asked for something.
type guest struct {
	Installation
	// Counted: it takes one of the places. Machines that earlier windows let in do not.
	Counted bool `json:"counted"`
	// Proofs are hashes of the machine's secrets, the newest last; none while it has no configuration. An installer that
	// was started once more has a new secret, and the system that is on the disk may have an earlier one.
	Proofs [][]byte `json:"proofs"`

	offered, hinted bool
	wrote           bool   // its disk is written, and it has not got the configuration since
	declined        bool   // it was started by this server, and has another system
	said            string // of it, last
}

const (
	// maxGuests bounds what strangers can make the server remember.
	maxGuests = 1024
	maxWindow = 16 << 20 // bytes on disk
	maxProofs = 8
	// ignoredAfter is how long a machine gets to take up an offer. The slowest firmware waits 15 s for more offers.
	ignoredAfter = 30 * time.Second
	// restartTime is for a machine to start from the disk that it has written. Firmware that tries the network first
	// asks in that time, and must be left alone. One that asks later has a disk that does not start.
	restartTime = 5 * time.Minute
)

// OpenWindow lets in machines up to a number, for some time. A window that was interrupted goes on: its time began when
// it was opened, and who was let in is counted. Its file is made if it is not there. Tell gets what happens to a
// machine, in words, one call at a time.
func OpenWindow(path string, machines int, lasts time.Duration, tell func(who, what string)) (*Window, error) {
	// By the wall clock, which also goes on while a laptop sleeps.
	return openWindow(path, machines, lasts, tell, func() time.Time { return time.Now().Round(0) })
}

func openWindow(
	path string, machines int, lasts time.Duration, tell func(who, what string), now func() time.Time,
) (*Window, error) {
	w := &Window{max: machines, path: path, tell: tell, now: now}
	text, err := durable.ReadBounded(path, maxWindow)
	if err == nil {
		err = json.Unmarshal(text, &w.state)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read which machines are installed: %w; without the file %s all count as new", err,
			path)
	}
	begun := now()
	if begun.Before(w.state.Ends) && !begun.Before(w.state.Opened) { // it may last longer than was said first
		if ends := w.state.Opened.Add(lasts); ends.After(w.state.Ends) {
			w.state.Ends = ends
		}
	} else {
		w.state.Opened, w.state.Ends = begun, begun.Add(lasts)
		for _, g := range w.state.Machines {
			g.Counted = false
		}
	}
	return w, w.save()
}

// Ends is when the time is over.
func (w *Window) Ends() time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.state.Ends
}

// Installations are the machines of this window, and those that asked and were not let in.
func (w *Window) Installations() []Installation {
	w.mu.Lock()
	defer w.mu.Unlock()
	all := []Installation{}
	for _, g := range w.state.Machines {
		if g.Counted || g.Proofs == nil && g.Step != "" {
			i := g.Installation
			i.WaitingFor = append([]string{}, i.WaitingFor...) // for JSON
			all = append(all, i)
		}
	}
	return all
}

// count is how many machines of this window are what is asked.
func (w *Window) count(is func(*guest) bool) (n int) {
	for _, g := range w.state.Machines {
		if g.Counted && is(g) {
			n++
		}
	}
	return n
}

func (w *Window) places() int { return w.count(func(*guest) bool { return true }) }

// look says which machines ignore this server, and whether as many have joined as may.
func (w *Window) look(hint string) (joined bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, g := range w.state.Machines {
		if g.Step == Asks && g.offered && !g.hinted && w.now().Sub(g.Since) >= ignoredAfter {
			g.hinted, g.WaitingFor = true, []string{hint}
			w.say(g, hint)
		}
	}
	return w.count(func(g *guest) bool { return g.Step == Joined }) >= w.max
}

// close ends a window whose places are all taken by machines that are installed, so that the next one counts anew. It
// returns false if there are others, for which the window stays open.
func (w *Window) close() (bool, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.count(func(g *guest) bool { return g.Done() }) < w.max {
		return false, nil
	}
	w.state.Ends = time.Time{}
	return true, w.save()
}

// asks notes that a machine wants something to start, and says whether it gets it.
func (w *Window) asks(a asker) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	g := w.guest([]string{a.card})
	refusal := a.unfit
	if refusal == "" {
		refusal = w.refusal(g)
	}
	if g.offered = refusal == ""; !g.offered {
		w.say(g, "asks what to start, and gets no answer: "+refusal)
		if g.Step == "" {
			g.Step, g.WaitingFor = Asks, []string{refusal}
		}
	} else if a.runs != ipxe || g.Step == "" { // iPXE asks on the way
		w.reach(g, Asks, fmt.Sprintf("asks what to start (%s)", a.runs))
	}
	return g.offered
}

// refusal is why a machine gets nothing to start; empty: it gets it.
func (w *Window) refusal(g *guest) string {
	switch {
	case g.Done():
		return "it is installed, and starts from its disk"
	case g.Step == Restarts && w.now().Sub(g.Since) < restartTime:
		return "its disk is written, and it starts from there"
	case g.declined:
		return "it starts what it has; to install it, correct what it says, and run the server's command again"
	}
	return w.full(g)
}

// full is why a machine gets no configuration; empty: there is a place for it.
func (w *Window) full(g *guest) string {
	switch {
	case !w.now().Before(w.state.Ends):
		return fmt.Sprintf("the time was over at %s; run the server's command again", w.state.Ends.Format(time.TimeOnly))
	case !g.Counted && w.places() >= w.max:
		return fmt.Sprintf("%d of %d machines are let in; a larger --max lets in more", w.places(), w.max)
	}
	return ""
}

// refused is for a machine that will get the same answer when it asks again.
type refused string

func (r refused) Error() string { return string(r) }

// reached notes what a machine fetches.
func (w *Window) reached(card string, step Step, what string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if g := w.guest([]string{card}); !g.Done() {
		w.reach(g, step, what)
	}
}

// refuses says whether a machine gets nothing to start, whatever the site's DHCP server told it.
func (w *Window) refuses(a asker) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return a.unfit != "" || w.refusal(w.guest([]string{a.card})) != ""
}

// admit gives a machine one of the places, or an error for its console. It is on disk before the machine gets anything.
func (w *Window) admit(m Machine, proof []byte) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	g := w.guest(m.MACs)
	refusal := w.full(g)
	if g.Done() {
		refusal = "this machine is installed; start it from its disk (docs/install.md#install-machines-from-the-network says how to install it again)"
	}
	if refusal != "" {
		w.say(g, "gets no configuration: "+refusal)
		return refused(refusal)
	}
	before := *g
	g.UUID, g.Counted, g.Given = m.UUID, true, g.Given+1
	g.Proofs = append(slices.Clone(g.Proofs[max(0, len(g.Proofs)+1-maxProofs):]), proof)
	w.join(g, m.MACs)
	g.declined, g.wrote = false, false // somebody installs it by hand
	g.move(Installs, w.now())
	if err := w.save(); err != nil {
		*g = before
		w.say(g, "gets no configuration: "+err.Error())
		return errors.New("the server cannot write down that this machine is let in; its output says why")
	}
	what := fmt.Sprintf("installs; %d of %d machines have the configuration", w.places(), w.max)
	if g.Given > 1 {
		what += fmt.Sprintf(", this one got it %d times: it was restarted, or somebody poses as it", g.Given)
	}
	// A thief in the machine's name is seen by this line alone. So it never goes through say, which leaves lines out.
	w.tell(g.Name(), what)
	g.said = what
	return nil
}

// written notes that a machine restarts from its disk.
func (w *Window) written(m Machine) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	g := w.guest(m.MACs)
	if !g.Done() {
		w.reach(g, Restarts, "has a system on its disk, and restarts from it")
	}
	// An earlier server has installed it, or this one did, and it came back before it tried its disk: some take minutes.
	g.declined, g.wrote = g.Proofs == nil || g.wrote, true
	if g.Proofs == nil {
		return nil // nothing of it is kept, and a stranger must not keep this disk busy
	}
	return w.save()
}

// declined notes that a machine starts what it has. It counts until this server ends: then somebody may have corrected
// what was wrong.
func (w *Window) declined(m Machine, why string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if g := w.guest(m.MACs); !g.Done() {
		g.declined = true
		w.reach(g, Skipped, "is not installed, and starts what it has: "+why)
		g.WaitingFor = []string{why}
	}
}

// installed notes what an installed system says of itself.
func (w *Window) installed(m Machine, secret []byte, s State) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	g, proof := w.guest(m.MACs), sha256.Sum256(secret)
	if !slices.ContainsFunc(g.Proofs, func(p []byte) bool { return subtle.ConstantTimeCompare(proof[:], p) == 1 }) {
		return refused("this server did not install this machine")
	}
	g.Hostname = s.Hostname
	g.Counted = g.Counted || !g.Done() && w.places() < w.max // this window is to finish what an earlier one began
	if s.Joined {
		w.reach(g, Joined, "has joined its site")
	} else {
		w.reach(g, Installed, "is installed, and has started from its disk")
	}
	if !slices.Equal(g.WaitingFor, s.WaitingFor) && len(s.WaitingFor) > 0 {
		w.say(g, "waits: "+strings.Join(s.WaitingFor, "; "))
	}
	g.WaitingFor = s.WaitingFor
	return w.save()
}

// guest is what is known of a machine with one of these cards. Its configuration counts more than what it asked for.
func (w *Window) guest(cards []string) *guest {
	for _, let := range []bool{true, false} {
		for _, g := range w.state.Machines {
			if (g.Proofs != nil) == let && g.has(cards) {
				return g
			}
		}
	}
	if len(w.state.Machines) >= maxGuests { // the first that got nothing makes room
		if i := slices.IndexFunc(w.state.Machines, func(g *guest) bool { return g.Proofs == nil }); i >= 0 {
			w.state.Machines = slices.Delete(w.state.Machines, i, i+1)
		}
	}
	g := &guest{Installation: Installation{Machine: Machine{MACs: slices.Clone(cards)}, Since: w.now()}}
	w.state.Machines = append(w.state.Machines, g)
	return g
}

// join makes one machine of the cards that asked one by one, once it says that it has them all.
func (w *Window) join(g *guest, cards []string) {
	w.state.Machines = slices.DeleteFunc(w.state.Machines, func(other *guest) bool {
		return other != g && other.Proofs == nil && other.has(cards)
	})
	for _, card := range cards { // behind the first, by which people know it
		if !slices.Contains(g.MACs, card) && len(g.MACs) < maxCards {
			g.MACs = append(g.MACs, card)
		}
	}
}

// reach notes the step and tells it, when it is news.
func (w *Window) reach(g *guest, step Step, what string) {
	if g.Step != step {
		g.move(step, w.now())
		w.say(g, what)
	}
}

// say tells what happens to a machine, and not the same again and again: a machine that is refused asks every few
// seconds. It is not for what a machine is given.
func (w *Window) say(g *guest, what string) {
	if g.said != what {
		g.said = what
		w.tell(g.Name(), what)
	}
}

func (g *guest) move(step Step, now time.Time) {
	g.Step, g.Since, g.WaitingFor, g.hinted = step, now, nil, false
}

// save writes what must not be forgotten: who has the configuration.
func (w *Window) save() error {
	kept := window{Opened: w.state.Opened, Ends: w.state.Ends}
	for _, g := range w.state.Machines {
		if g.Proofs != nil {
			kept.Machines = append(kept.Machines, g)
		}
	}
	return durable.WriteJSON(w.path, kept)
}
