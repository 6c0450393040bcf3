package rollout

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"strconv"
	"strings"
	"time"
)

// Follow is what a site knows of the tag that it follows. It is part of the record: so every machine can say it, and
// whoever coordinates next refuses an older policy, too.
type Follow struct {
	// Tag is the reference: oci:registry.example/box:stable.
	Tag string `json:"tag"`
	// Image is the one that the tag names.
	Image Image `json:"image"`
	// Sequence is that of the newest policy that was seen. An older one counts no more.
	Sequence uint64 `json:"sequence"`
	// Begins is when this site's turn is; the zero time is at once.
	Begins time.Time `json:"begins,omitzero"`
	// Reason says why the site does not take the image, "" if it does.
	Reason string `json:"reason,omitempty"`
	// Held is the digest of an image that the publisher holds, and Why what he says: no machine begins with it, also
	// where others run it already. It stays so whatever the tag names since, until he signs that image anew.
	Held string `json:"held,omitempty"`
	Why  string `json:"why,omitempty"`
}

// hold notes that an image is held. The one that the site is on its way to matters more than what the tag names now:
// that does not begin in any case.
func (f *Follow) hold(digest, why string, target Target) {
	if f.Held == "" || f.Held == digest || f.Held != target.Digest {
		f.Held, f.Why = digest, why
	}
}

// Published is what a registry has under a tag.
type Published struct {
	Image Image `json:"image"`
	// Claims are what the holder of the site's key says of the image, one for each signature.
	Claims []map[string]string `json:"claims"`
}

// Policy is what a publisher signs together with an image: who takes it when. The names are those of the annotations
// (`cosign sign -a NAME=VALUE`).
type Policy struct {
	// Channel is the tag that the policy is for: who can move a tag must not make the image of a test the stable one.
	Channel string
	// Sequence orders the policies of a channel ("seq"). The highest one counts.
	Sequence uint64
	// Start is when the first sites begin, and Over (in "hours") the time until the last ones do.
	Start time.Time
	Over  time.Duration
	// From is the oldest version that can follow on, "" for all.
	From string
	// Until is when no site begins any more, the zero time for never.
	Until time.Time
	// Hold says why nobody begins for now, "" if they may.
	Hold string
}

// ParsePolicy reads the annotations of one signature.
func ParsePolicy(said map[string]string) (Policy, error) {
	p := Policy{Channel: said["channel"], From: said["from"], Hold: said["hold"]}
	var err error
	if p.Sequence, err = strconv.ParseUint(said["seq"], 10, 64); err != nil || p.Sequence == 0 {
		return p, fmt.Errorf("seq=%q is no number from 1 on", said["seq"])
	}
	for name, at := range map[string]*time.Time{"start": &p.Start, "until": &p.Until} {
		if text, has := said[name]; has {
			if *at, err = time.Parse(time.RFC3339, text); err != nil {
				return p, fmt.Errorf("%s=%q is no time like 2026-12-24T02:00:00Z", name, text)
			}
			*at = at.UTC()
		}
	}
	if text, has := said["hours"]; has {
		hours, err := strconv.ParseFloat(text, 64)
		if err != nil || hours < 0 || hours > maxHours {
			return p, fmt.Errorf("hours=%q is no number from 0 to %d", text, maxHours)
		}
		if p.Over = time.Duration(hours * float64(time.Hour)); p.Start.IsZero() {
			return p, fmt.Errorf("hours=%q needs a start", text)
		}
	}
	return p, nil
}

// maxHours is how long a policy may take to reach the last site: a year.
const maxHours = 366 * 24

// Turn is when a site begins. It follows from the site and the image, so each site knows it alone, and other sites are
// the first ones the next time.
func (p Policy) Turn(site, digest string) time.Time {
	sum := sha256.Sum256([]byte(site + "\x00" + digest))
	part := float64(binary.BigEndian.Uint64(sum[:8])>>11) / (1 << 53)
	return p.Start.Add(time.Duration(part * float64(p.Over)))
}

// Heed returns what a site knows of a tag once it has seen what is there now. before is what it knew. It depends on
// nothing but its input.
func (s Site) Heed(site, tag string, found Published) Follow {
	before := s.State.Follow
	if before.Tag != tag {
		before = Follow{}
	}
	now := Follow{Tag: tag, Image: found.Image, Sequence: before.Sequence}
	now.Held, now.Why = before.Held, before.Why
	channel := tag[strings.LastIndexByte(tag, ':')+1:]
	var policy Policy
	var unread error // of a policy that may be the newest: it may hold the image
	for _, said := range found.Claims {
		if said["channel"] != channel {
			continue
		}
		p, err := ParsePolicy(said)
		switch {
		case p.Sequence == 0:
			unread = err
		case p.Sequence > policy.Sequence:
			policy, unread = p, err
		}
	}
	switch old := oldest(s.Machines); {
	case unread != nil:
		now.Reason = fmt.Sprintf("what is signed cannot be read: %s; `cosign clean` and sign anew", unread)
		now.hold(found.Image.Digest, now.Reason, s.State.Target) // it may say so
		return now
	case policy.Sequence == 0:
		now.Reason = fmt.Sprintf("nobody has signed it for %q: `cosign sign -a channel=%s -a seq=1`", channel, channel)
		return now
	case policy.Sequence < before.Sequence:
		now.Reason = fmt.Sprintf("its policy %d is older than %d, which this site has seen", policy.Sequence, before.Sequence)
		return now
	case policy.Hold != "":
		now.Reason = "held by its publisher: " + policy.Hold
	case !policy.Until.IsZero() && !s.Now.Before(policy.Until):
		now.Reason = "its policy ended on " + policy.Until.UTC().Format(time.DateOnly)
	case old != nil && compareVersions(old.Runs.Version, policy.From) < 0:
		now.Reason = fmt.Sprintf("it is for machines from %s on, and %s runs %s: `muster rollout start` an image between them",
			policy.From, old.Name, old.Runs.Version)
	}
	switch {
	case policy.Hold != "":
		now.hold(found.Image.Digest, now.Reason, s.State.Target)
	case now.Held == found.Image.Digest:
		now.Held, now.Why = "", ""
	}
	now.Sequence, now.Begins = policy.Sequence, policy.Turn(site, found.Image.Digest)
	return now
}

// oldest returns the machine that runs the oldest image, nil if there is none. One that is lost, or without images,
// keeps nobody waiting.
func oldest(machines []*Machine) (oldest *Machine) {
	for _, m := range machines {
		if m.Alive && m.Runs.Version != "" &&
			(oldest == nil || compareVersions(m.Runs.Version, oldest.Runs.Version) < 0) {
			oldest = m
		}
	}
	return oldest
}

// compareVersions compares what people call versions: v9 comes before v10.
func compareVersions(a, b string) int {
	for a != "" && b != "" {
		numberA, restA := leadingNumber(a)
		numberB, restB := leadingNumber(b)
		if len(restA) == len(a) || len(restB) == len(b) {
			if a[0] != b[0] {
				return cmp.Compare(a[0], b[0])
			}
			a, b = a[1:], b[1:]
			continue
		}
		if by := cmp.Or(cmp.Compare(len(numberA), len(numberB)), cmp.Compare(numberA, numberB)); by != 0 {
			return by
		}
		a, b = restA, restB
	}
	return cmp.Compare(len(a), len(b))
}

// leadingNumber cuts the digits off that a text begins with, and returns them without zeros in front.
func leadingNumber(text string) (digits, rest string) {
	rest = strings.TrimLeft(text, "0123456789")
	return strings.TrimLeft(text[:len(text)-len(rest)], "0"), rest
}

// Due tells whether the site is to take the image of its tag now. It does so once, and not when a person has decided
// something else since the tag names it (history S41).
func (s Site) Due() bool {
	f := s.State.Follow
	return f.Image.Digest != "" && f.Reason == "" && !s.Now.Before(f.Begins) &&
		s.State.Heard[f.Tag] != f.Image.Digest && s.State.Target.Digest != f.Image.Digest
}

// Take is the start that a tag asks for. Whoever gave the last target said how the site moves, and when.
func (s State) Take(tag string, image Image, at time.Time) Start {
	target := s.Target
	if target.Digest == "" && len(s.Past) == 0 { // nobody ever gave one
		target = NewTarget(image)
	}
	target.Image, target.Via, target.Only = image, Image{}, nil
	return Start{Target: target, Origin: tag, Revision: image.Digest, At: at}
}

// held tells whether the site's image is one that it took from its tag, and that its publisher holds by now.
func (s State) held() bool {
	return s.Follow.Held != "" && s.Follow.Held == s.Target.Digest && len(s.Past) > 0 &&
		s.Past[len(s.Past)-1].Origin == s.Follow.Tag
}

// Heed notes what a tag names, and when the site's turn is.
type Heed struct{ Follow Follow }

func (d Heed) apply(s *State) { s.Follow = d.Follow }

// Say tells it in a sentence.
func (d Heed) Say(func(string) string) string {
	f := d.Follow
	if f.Tag == "" {
		return "the site follows no tag any more"
	}
	what := fmt.Sprintf("%s names %s", f.Tag, cmp.Or(f.Image.Version, f.Image.Digest))
	if f.Reason != "" {
		return what + ", which this site does not take: " + f.Reason
	}
	if f.Begins.IsZero() {
		return what
	}
	return fmt.Sprintf("%s, and this site's turn is on %s", what, f.Begins.UTC().Format("2006-01-02 15:04 MST"))
}
