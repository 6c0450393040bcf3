package imageshare

import (
	"bufio"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"log/slog"
	"net/http"
	"path"
	"slices"
	"sync"
	"time"

	"github.com/muster-edge/muster/internal/wire"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// Members answers the process that fetches an image on this machine with what other members have of it, as a registry
// would. It answers 503 when the registry is to be asked.
type Members struct {
	Site func() (Site, error)
	// Open begins to speak [Protocol] with a member.
	Open func(ctx context.Context, to roles.NodeID) (Stream, error)
	// Began is called when this machine begins with another blob: others may want to know that it holds some of it.
	Began func()
	// Changed is called when [Members.Tell] has something else to tell.
	Changed func()
	Log     *slog.Logger

	mu sync.Mutex
	// image is the one that this machine fetches, and came when a member last gave something of it.
	image string
	came  time.Time
	// told is when this machine was last told to ask its registry, unless a member gave something since.
	told time.Time
	// lacked is the blob of which no member had a part in time.
	lacked string
	// last is the blob that was asked for last, and gave who gave of it.
	last string
	gave map[roles.NodeID]bool
	// wrong counts the wrong blobs to which a member has given. slow are those that gave too little in time.
	wrong map[roles.NodeID]int
	slow  map[roles.NodeID]bool
	// behind are the members that lacked a part of this image, the latest one last.
	behind []roles.NodeID
	// vain are the requests for which this machine was told to ask its registry.
	vain map[request]bool
	// next is what a process here fetches for the site's next rollout, nil if none does.
	next *site.NextImage
}

const (
	// firstWait is for the facts of a member that has the image already. They are on their way when a rollout begins.
	firstWait = 3 * time.Second
	// lastWait is the longest that anybody waits for others, who may all be out of reach of the registry.
	lastWait = time.Minute
	// least is what a member gives within stall, or others are asked.
	least = 256 << 10
	// askAgain is for how long the machine that asks the registry does not look who else has a part of a layer.
	askAgain = time.Second
	// tryAgain is between two rounds through the members.
	tryAgain = 300 * time.Millisecond
)

// ServeHTTP answers GET …/blobs/sha256:… and …/manifests/sha256:…, with a Range or without. DELETE says that what came
// last was wrong, and PUT that the caller fetches an image for the site's next rollout ([Announce]).
func (m *Members) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch r.Method {
	case http.MethodDelete:
		m.blame()
		w.WriteHeader(http.StatusNoContent)
		return
	case http.MethodPut:
		m.announce(w, r)
		return
	}
	a := &answer{w: w, want: request{Blob: path.Base(r.URL.Path)}}
	blob, signatures, err := what(a.want.Blob)
	if err == nil {
		err = a.readRange(r.Header.Get("Range"))
	}
	if err != nil || r.Method != http.MethodGet {
		http.Error(w, fmt.Sprint(err), http.StatusBadRequest)
		return
	}
	if !signatures {
		a.digest = blob.Hex
	}
	switch err := m.collect(r.Context(), a); {
	case err == nil:
	case a.begun:
		panic(http.ErrAbortHandler) // the caller goes on where it ended, at another host
	case errors.Is(err, errNobody):
		http.Error(w, err.Error(), http.StatusNotFound)
	default:
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	}
}

var (
	errNobody   = errors.New("no other member has it")
	errRegistry = errors.New("this machine asks the registry for the site")
)

// collect answers with what members have. It returns errRegistry when this machine is to use its uplink.
func (m *Members) collect(ctx context.Context, a *answer) error {
	now, err := m.Site()
	if err != nil {
		return err
	}
	vain, alone := m.begin(now.Image, a.want)
	if alone && now.Before == 0 { // it fetches for the others
		return errRegistry
	}
	again := time.NewTicker(tryAgain)
	defer again.Stop()
	for {
		busy := false
		for _, h := range m.order(now, vain) {
			before := a.sent
			err := m.ask(ctx, h, a)
			moved := err == nil || a.sent-before >= least // who sends a little now and then must not keep others from being asked
			if a.sent > before || errors.Is(err, errWrong) {
				m.note(h.ID, err, moved)
			}
			if err == nil {
				return nil
			}
			if errors.Is(err, errLacks) {
				m.putBehind(h.ID)
			}
			if ctx.Err() != nil {
				return ctx.Err()
			}
			busy = busy || errors.Is(err, errBusy)
			if moved {
				break // the best one may be free again
			}
		}
		wait := patience(now, vain)
		if !vain && m.hasWaited(a.want) {
			wait = 0
		}
		if busy { // it is there
			wait = lastWait
		}
		switch {
		case !m.waited(wait, a.want):
		case a.digest == "" || len(now.Holders)+now.Before+now.Behind == 0:
			return errNobody
		default:
			return errRegistry
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-again.C:
		}
		if now, err = m.Site(); err != nil {
			return err
		}
	}
}

// begin notes what is asked for. vain says that the registry was asked for it before, and has not given it. alone says
// that no member had another part a moment ago: a layer may be fetched in hundreds of parts.
func (m *Members) begin(image string, want request) (vain, alone bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.gave == nil || image != m.image {
		m.image, m.came = image, time.Now()
		m.gave, m.slow, m.vain = map[roles.NodeID]bool{}, map[roles.NodeID]bool{}, map[request]bool{}
		m.behind = nil
	}
	if m.wrong == nil {
		m.wrong = map[roles.NodeID]int{}
	}
	if m.last != want.Blob {
		m.last = want.Blob
		clear(m.gave)
		m.Began()
	}
	if vain = m.vain[want]; vain {
		m.came = time.Now() // the others have their turns
	}
	return vain, !vain && want.To > 0 && time.Since(m.told) < askAgain
}

// waited tells whether nothing has come for so long that this machine is to ask its registry.
func (m *Members) waited(wait time.Duration, want request) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if time.Since(m.came) < wait {
		return false
	}
	m.vain[want], m.told, m.lacked = true, time.Now(), want.Blob
	return true
}

// hasWaited tells whether this machine has waited for another part of a blob in vain. Who has an older image than the
// others needs many parts that they never fetch, and waits once for all of them.
func (m *Members) hasWaited(want request) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return want.To > 0 && m.lacked == want.Blob
}

// note keeps what a member gave, and how it ended. moved says that it was worth to wait for.
func (m *Members) note(id roles.NodeID, err error, moved bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.gave[id] = true; moved {
		m.came, m.told = time.Now(), time.Time{}
	}
	m.slow[id] = err != nil
	if errors.Is(err, errWrong) {
		m.wrong[id]++
	}
}

// putBehind has a member that lacked a part asked after the others. All machines fetch the same parts in the same
// order, so the member is likely to lack the next part, too.
func (m *Members) putBehind(id roles.NodeID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.behind = append(slices.DeleteFunc(m.behind, func(other roles.NodeID) bool { return other == id }), id)
}

// blame has those that gave wrong bytes asked after all others.
func (m *Members) blame() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for id := range m.gave {
		m.wrong[id]++
		m.Log.Warn("a member gave wrong image data", "peer", string(id))
	}
	clear(m.gave)
}

// order returns the members to ask, the best one first. Those that are not near are asked where the registry was asked
// in vain: their uplink is no better than this machine's.
func (m *Members) order(s Site, far bool) []Holder {
	m.mu.Lock()
	defer m.mu.Unlock()
	all := slices.DeleteFunc(slices.Clone(s.Holders), func(h Holder) bool { return !h.Near && !far })
	rank := func(h Holder) []int {
		// Everybody has an order of its own, so that the load spreads.
		own := fnv.New32a()
		_, _ = own.Write([]byte(s.Self + h.ID)) // into memory
		behind := slices.Index(m.behind, h.ID)
		return []int{m.wrong[h.ID], one(m.slow[h.ID]), one(!h.Near), one(h.Part), behind, int(own.Sum32() >> 1)}
	}
	slices.SortFunc(all, func(a, b Holder) int { return slices.Compare(rank(a), rank(b)) })
	return all
}

func one(b bool) int {
	if b {
		return 1
	}
	return 0
}

// patience is for how long a machine waits for others when nothing comes. One machine of a LAN asks the registry, and
// each of the others ten seconds after the one before it. Where the registry was asked in vain, all others have a turn.
func patience(s Site, vain bool) time.Duration {
	if s.Image == "" {
		return 0
	}
	turn := s.Before
	if vain {
		turn += s.Behind
	}
	return min(firstWait+time.Duration(turn)*stall, lastWait)
}

var (
	errLacks = errors.New("it does not have that")
	errBusy  = errors.New("it gives to others")
	errSlow  = errors.New("it sends hardly anything")
	errWrong = errors.New("it sent something else")
)

// Stream is one of the mesh's.
type Stream interface {
	io.ReadWriter
	SetDeadline(t time.Time) error
	Reset() error
}

// ask has one member give what is still missing of an answer.
func (m *Members) ask(ctx context.Context, h Holder, a *answer) error {
	s, err := m.Open(ctx, h.ID)
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = s.Reset() })() // ends what is blocked
	defer func() { _ = s.Reset() }()                         // nothing more is wanted of it
	return take(s, a)
}

// take reads what a member sends.
func take(s Stream, a *answer) error {
	if err := s.SetDeadline(time.Now().Add(stall)); err != nil {
		return err
	}
	want := a.want
	want.From += a.sent
	if err := wire.WriteMessage(s, want); err != nil {
		return err
	}
	r := bufio.NewReader(s)
	var said reply
	if err := wire.ReadMessage(r, maxMessage, &said); err != nil {
		return err
	}
	switch {
	case said.Busy:
		return errBusy
	case said.Size <= want.From:
		return errLacks
	case a.want.To == 0 && said.Size <= maxSmall:
		if err := s.SetDeadline(time.Now().Add(stall * time.Duration(1+said.Size/least))); err != nil {
			return err
		}
		return a.small(io.LimitReader(r, said.Size))
	}
	if err := a.begin(said.Size); err != nil {
		return err
	}
	b := make([]byte, min(piece, a.length))
	since, got := time.Now(), 0
	for a.sent < a.length {
		if err := s.SetDeadline(time.Now().Add(stall)); err != nil {
			return err
		}
		n, err := r.Read(b[:min(int64(len(b)), a.length-a.sent)])
		if n > 0 {
			if _, err := a.w.Write(b[:n]); err != nil {
				return err
			}
			a.sent += int64(n)
			got += n
		}
		if err != nil && a.sent < a.length {
			return err
		}
		if time.Since(since) >= stall {
			if got < least {
				return errSlow
			}
			since, got = time.Now(), 0
		}
	}
	return nil
}

// answer is what the process that fetches an image gets.
type answer struct {
	w    http.ResponseWriter
	want request
	// digest is what small blobs are checked by, "" for signatures, which say themselves whether they are right.
	digest string
	begun  bool
	length int64 // of the range
	sent   int64
}

func (a *answer) readRange(header string) error {
	if header == "" {
		return nil
	}
	var from, last int64
	if n, err := fmt.Sscanf(header, "bytes=%d-%d", &from, &last); n != 2 || err != nil || from < 0 || last < from {
		return fmt.Errorf("%w: range %.80q", errRequest, header)
	}
	a.want.From, a.want.To = from, last+1
	return nil
}

// small answers with a whole blob once it is known to be right.
func (a *answer) small(r io.Reader) error {
	raw, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	if sum := sha256.Sum256(raw); a.digest != "" && hex.EncodeToString(sum[:]) != a.digest {
		return errWrong
	}
	if err := a.begin(int64(len(raw))); err != nil {
		return err
	}
	n, err := a.w.Write(raw)
	a.sent += int64(n)
	return err
}

// begin sends the header, once.
func (a *answer) begin(size int64) error {
	if a.begun {
		return nil
	}
	end := cmp.Or(a.want.To, size)
	if end > size {
		return fmt.Errorf("%w: it says that the blob has %d bytes", errLacks, size)
	}
	a.begun, a.length = true, end-a.want.From
	h := a.w.Header()
	h.Set("Content-Type", "application/octet-stream")
	h.Set("Content-Length", fmt.Sprint(a.length))
	status := http.StatusOK
	if a.want.To > 0 {
		h.Set("Content-Range", fmt.Sprintf("bytes %d-%d/%d", a.want.From, end-1, size))
		status = http.StatusPartialContent
	}
	a.w.WriteHeader(status)
	return nil
}
