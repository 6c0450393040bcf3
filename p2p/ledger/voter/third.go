package voter

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/muster-edge/muster/internal/notify"
	"github.com/muster-edge/muster/p2p/witness"
)

// AskBallot puts a question to the ballot of a third voter.
type AskBallot func(context.Context, witness.Question) (witness.Answer, error)

// Ballots are the third voters of a site with two masters: what they promise lies with a witness (package witness). The
// zero value has none.
type Ballots struct {
	mu     sync.Mutex
	number int
	ask    map[int]AskBallot
}

// Set has the third with this number vote beside two masters; 0 is for none. A ballot in another place is another voter,
// and has a new number. The former one answers until Raft has let it go.
func (b *Ballots) Set(number int, ask AskBallot) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.number = number; number == 0 {
		return
	}
	if b.ask == nil {
		b.ask = map[int]AskBallot{}
	}
	b.ask[number] = ask
}

// wanted returns the third that is to vote, "" for none.
func (b *Ballots) wanted() raft.ServerID {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.number == 0 {
		return ""
	}
	return thirdID(b.number)
}

// askTime bounds one question to a ballot. Over a mobile network an answer takes most of a second. A candidate has time
// for two questions.
const askTime = 1500 * time.Millisecond

func (b *Ballots) put(ctx context.Context, number int, q witness.Question) (witness.Answer, error) {
	b.mu.Lock()
	ask := b.ask[number]
	b.mu.Unlock()
	if ask == nil {
		return witness.Answer{}, fmt.Errorf("this node does not know the ballot of the third voter %d", number)
	}
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	return ask(ctx, q)
}

// No peer ID begins with thirdPrefix, so [PeerOf] fails for a third.
const thirdPrefix = "third/"

func thirdID(number int) raft.ServerID { return raft.ServerID(thirdPrefix + strconv.Itoa(number)) }

func thirdNumber(id raft.ServerID) (int, bool) {
	text, ok := strings.CutPrefix(string(id), thirdPrefix)
	number, err := strconv.Atoi(text)
	return number, ok && err == nil
}

func isThird(s raft.Server) bool {
	_, yes := thirdNumber(s.ID)
	return yes
}

// candidate is a voter's name on a ballot, never 0.
func candidate(id raft.ServerID) uint64 {
	sum := sha256.Sum256([]byte(id))
	return max(1, binary.BigEndian.Uint64(sum[:8]))
}

// third answers Raft on this machine in the name of the third voter. What it says, a [witness.Speaker] decides. Raft has two
// requests under way at most, a heartbeat and some entries, and each waits here until there is an answer: after an error
// Raft would ask again at growing distances.
type third struct {
	id      raft.ServerID
	number  int
	trans   *transport
	changed notify.Notifier

	mu      sync.Mutex
	speaker *witness.Speaker
	term    uint64 // the newest in which this node led
}

func newThird(t *transport, id raft.ServerID, number int) *third {
	return &third{id: id, number: number, trans: t, speaker: witness.NewSpeaker(candidate(t.self), t.near)}
}

// run looks after the speaker, some times between two heartbeats.
func (v *third) run() {
	tick := time.NewTicker(v.trans.timing.HeartbeatTimeout / 20)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			v.look()
			v.changed.Notify()
		case <-v.trans.ctx.Done():
			return
		}
	}
}

// look has the speaker ask what it wants to know.
func (v *third) look() {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.term == 0 || !v.listen(v.term) {
		return
	}
	if q, wants := v.speaker.Next(time.Now()); wants {
		v.trans.wg.Go(func() { v.ask(q) })
	}
	if v.lacksEntry() {
		v.trans.write()
	}
}

// listen tells the speaker what Raft has. It returns false when this node does not lead in that term, or the ballot knows a
// newer one.
func (v *third) listen(term uint64) bool {
	r, now := v.trans.raft.Load(), time.Now()
	if r == nil {
		return false
	}
	last, committed := r.LastIndex(), r.CommitIndex()
	// Asked afterwards: else these could be what another leader has sent meanwhile.
	if !v.trans.leadsWith(v.id, term) || !v.speaker.Leader(now, term, committed) {
		return false
	}
	v.speaker.Entries(now, last)
	return true
}

// lacksEntry tells whether the speaker waits for an entry, and an idle ledger writes none. An entry shows that the other
// master has everything again, or that it is away.
func (v *third) lacksEntry() bool {
	r := v.trans.raft.Load()
	switch {
	case r.CommitIndex() < r.LastIndex():
		return false
	case v.speaker.Alone():
		return v.speaker.Joins()
	}
	return v.trans.misses()
}

func (v *third) ask(q witness.Asked) {
	for more := true; more; {
		answer, err := v.trans.ballots.put(v.trans.ctx, v.number, q.Question)
		if err != nil {
			v.trans.log.Debug("the ballot does not answer", "question", string(q.Ask), "error", err)
			return // the speaker asks again
		}
		q, more = v.take(q, answer)
	}
}

// take hands an answer of the ballot to the speaker, and returns what the speaker asks then.
func (v *third) take(q witness.Asked, answer witness.Answer) (next witness.Asked, more bool) {
	v.mu.Lock()
	before, first := v.speaker.Alone(), v.speaker.Heard().IsZero()
	next, more = v.speaker.Answered(time.Now(), q, answer)
	alone := v.speaker.Alone()
	v.mu.Unlock()
	v.changed.Notify()
	switch {
	case alone && !before:
		v.trans.log.Info("this master decides without the other one")
	case before && !alone:
		v.trans.log.Info("the other master has every decision again")
	}
	if alone != before || first {
		v.trans.notify()
	}
	return next, more
}

var errNotLed = errors.New("this node leads no more, or Raft has let the third voter go")

// await returns when the third voter has everything up to an entry, and may say so.
func (v *third) await(term, last uint64) error {
	for {
		changed := v.changed.Changed()
		if !v.trans.leadsWith(v.id, term) {
			return errNotLed
		}
		if v.has(term, last) {
			return nil
		}
		select {
		case <-changed:
		case <-v.trans.ctx.Done():
			return v.trans.ctx.Err()
		}
	}
}

func (v *third) has(term, last uint64) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.term = max(v.term, term)
	return v.listen(term) && v.speaker.Leased(time.Now()) && v.speaker.Acknowledged() >= last
}

// stand asks for the vote of a term, or whether there would be one. Newest is the term of which Raft is to hear.
func (v *third) stand(term uint64, pre bool) (granted bool, newest uint64, err error) {
	v.mu.Lock()
	q := v.speaker.Stand(term, pre)
	v.mu.Unlock()
	answer, err := v.trans.ballots.put(v.trans.ctx, v.number, q.Question)
	if err != nil { // it got lost, and Raft itself would ask again only after seconds
		answer, err = v.trans.ballots.put(v.trans.ctx, v.number, q.Question)
	}
	if err != nil {
		return false, 0, err
	}
	v.take(q, answer)
	newest = max(term, answer.Term)
	if pre && !answer.Granted && answer.Term >= term {
		// Raft has not taken the term yet for which it would stand, and takes one only if it is above that.
		newest = answer.Term + 1
	}
	return answer.Granted, newest, nil
}

// ready tells whether the third could vote now: its ballot has answered, and knows no newer term than this node.
func (v *third) ready() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.speaker.Term() == v.term && time.Since(v.speaker.Heard()) < silence
}

// silence is after what time without an answer a ballot does not count. The speaker asks once a minute.
const silence = 150 * time.Second

// alone tells whether this node decides without the other master.
func (v *third) alone() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.trans.leadsWith(v.id, v.term) && v.speaker.Alone()
}
