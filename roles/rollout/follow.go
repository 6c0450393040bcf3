package rollout

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/muster-edge/muster/api/condition"
)

// TagState is the state of the tag that a site follows. It is stored in the ledger, so that every node can report it
// and a new coordinator also rejects an older release policy.
type TagState struct {
	// Tag is the reference: oci:registry.example/box:stable.
	Tag string `json:"tag"`
	// Image is the image that the tag points to.
	Image Image `json:"image"`
	// Sequence is the highest release policy sequence seen. Older policies are rejected. A new site has seen none,
	// so only [ReleasePolicy.Expires] limits how old its first release can be.
	Sequence uint64 `json:"sequence"`
	// HeldSequence is the highest sequence of a hold. A release needs a higher one, or a registry could lift the hold by
	// serving only the release with the same sequence.
	HeldSequence uint64 `json:"held_sequence,omitempty"`
	// StartAt is when this site's rollout starts. The zero time means immediately.
	StartAt time.Time `json:"start_at,omitzero"`
	// Reason, if set, explains why the site is not rolling out the image.
	Reason condition.Condition `json:"reason,omitzero"`
	// HeldDigest is the digest of an image that its publisher has put on hold, and HoldReason says why. No node
	// upgrades to that image, even if others run it already. The hold lasts until the publisher signs the image again,
	// even if the tag moves meanwhile.
	HeldDigest string              `json:"held_digest,omitempty"`
	HoldReason condition.Condition `json:"hold_reason,omitzero"`
}

// hold records that the publisher has put an image on hold. A hold on the current target takes precedence over one on
// the tag's new image, whose rollout does not start anyway.
func (f *TagState) hold(digest string, reason condition.Condition, target Image) {
	isTargetHeld := f.HeldDigest != "" && f.HeldDigest == target.Digest
	if !isTargetHeld || digest == target.Digest {
		f.HeldDigest, f.HoldReason = digest, reason
	}
}

// PublishedTag is the content of a tag in a registry.
type PublishedTag struct {
	Image Image `json:"image"`
	// Claims holds the annotations of each signature by the site's trusted key.
	Claims []map[string]string `json:"claims"`
	// Unreadable is the error if a signature could not be fetched or read. Image is then unverified.
	Unreadable string `json:"unreadable,omitempty"`
}

// ReleasePolicy is signed together with an image, and controls which sites roll it out and when. It is read from the
// signature's annotations (`cosign sign -a NAME=VALUE`). It applies only to the tag in "channel", so that moving a tag
// cannot promote a test image to stable.
type ReleasePolicy struct {
	// Sequence ("seq") orders the policies of a channel. The highest one applies.
	Sequence uint64
	// Start is when the first sites begin, and Spread ("hours") the time until the last ones do.
	Start  time.Time
	Spread time.Duration
	// MinVersion ("from") is the oldest version that may upgrade to the image, or "" for any.
	MinVersion string
	// Expires ("until") is the time after which no site starts, or zero for never.
	Expires time.Time
	// HoldReason ("hold"), if set, explains why no site may start.
	HoldReason string
}

// ParseReleasePolicy reads the annotations of one signature.
func ParseReleasePolicy(annotations map[string]string) (ReleasePolicy, error) {
	p := ReleasePolicy{MinVersion: annotations["from"], HoldReason: annotations["hold"]}
	var err error
	if p.Sequence, err = strconv.ParseUint(annotations["seq"], 10, 64); err != nil || p.Sequence == 0 {
		return p, fmt.Errorf("seq=%q is not a positive integer", annotations["seq"])
	}
	for name, at := range map[string]*time.Time{"start": &p.Start, "until": &p.Expires} {
		if text, has := annotations[name]; has {
			if *at, err = time.Parse(time.RFC3339, text); err != nil {
				return p, fmt.Errorf("%s=%q is not a time such as 2026-12-24T02:00:00Z", name, text)
			}
			*at = at.UTC()
		}
	}
	if text, has := annotations["hours"]; has {
		hours, err := strconv.ParseFloat(text, 64)
		if err != nil || hours < 0 || hours > maxSpreadHours {
			return p, fmt.Errorf("hours=%q is not a number from 0 to %d", text, maxSpreadHours)
		}
		if p.Spread = time.Duration(hours * float64(time.Hour)); p.Start.IsZero() {
			return p, fmt.Errorf("hours=%q requires a start time", text)
		}
	}
	return p, nil
}

// maxSpreadHours limits Spread to one year.
const maxSpreadHours = 366 * 24

// StartTime returns when a site starts its rollout. It is a hash of the site and the image, so it needs no
// coordination, and different sites go first for each release.
func (p ReleasePolicy) StartTime(site, digest string) time.Time {
	sum := sha256.Sum256([]byte(site + "\x00" + digest))
	part := float64(binary.BigEndian.Uint64(sum[:8])>>11) / (1 << 53)
	return p.Start.Add(time.Duration(part * float64(p.Spread)))
}

// EvaluateTag returns the new TagState, given what the registry currently publishes. It is pure.
func (s Input) EvaluateTag(site, tag string, found PublishedTag) TagState {
	before := s.State.Followed
	if before.Tag != tag {
		before = TagState{}
	}
	now := TagState{Tag: tag, Image: found.Image, Sequence: before.Sequence, HeldSequence: before.HeldSequence}
	now.Image.Application = Application{} // the start of the rollout resolves it again
	now.HeldDigest, now.HoldReason = before.HeldDigest, before.HoldReason
	channel := tag[strings.LastIndexByte(tag, ':')+1:]
	policy, parseErr := newestPolicy(found.Claims, channel)
	isOverruled := policy.HoldReason == "" && policy.Sequence <= before.HeldSequence
	switch old := oldestMachine(s.Machines); {
	case found.Unreadable != "":
		now.Image.Platforms = nil // unverified, and as large as the registry likes
		now.Reason = bounded(condition.ReleaseSignatureUnreadable.New("error", found.Unreadable), MaxReasonLength)
		now.hold(found.Image.Digest, now.Reason, s.State.Target) // the signature may be a hold
		return now
	case parseErr != nil:
		now.Reason = bounded(condition.ReleasePolicyInvalid.New("error", parseErr), MaxReasonLength)
		now.hold(found.Image.Digest, now.Reason, s.State.Target) // the unreadable policy may be a hold
		return now
	case policy.Sequence == 0:
		now.Reason = condition.ReleasePolicyMissing.New("channel", channel)
		return now
	case policy.Sequence < before.Sequence, isOverruled:
		now.Reason = condition.ReleasePolicyOutdated.New("sequence", policy.Sequence, "latest", before.Sequence)
		return now
	case policy.HoldReason != "":
		now.Reason = bounded(condition.ReleaseHeld.New("reason", policy.HoldReason), MaxReasonLength)
	case !policy.Expires.IsZero() && !s.Now.Before(policy.Expires):
		now.Reason = condition.ReleasePolicyExpired.New("date", policy.Expires.UTC().Format(time.DateOnly))
	case old != nil && compareVersions(old.Running.Version, policy.MinVersion) < 0:
		now.Reason = condition.ReleaseNeedsNewerImage.New(
			"minimum", policy.MinVersion, "node", old.ID, "current", old.Running.Version)
	}
	switch {
	case policy.HoldReason != "":
		now.hold(found.Image.Digest, now.Reason, s.State.Target)
		now.HeldSequence = policy.Sequence
	case now.HeldDigest == found.Image.Digest:
		now.HeldDigest, now.HoldReason = "", condition.Condition{}
	}
	now.Sequence, now.StartAt = policy.Sequence, policy.StartTime(site, found.Image.Digest)
	return now
}

// newestPolicy returns a channel's policy with the highest sequence, or an error if an invalid policy may be the
// newest. Registries list signatures in any order, so if several have the same sequence, an invalid policy or a hold
// takes precedence.
func newestPolicy(claims []map[string]string, channel string) (newest ReleasePolicy, invalid error) {
	for _, annotations := range claims {
		if annotations["channel"] != channel {
			continue
		}
		p, err := ParseReleasePolicy(annotations)
		stops := err != nil || p.HoldReason != ""
		winsTie := p.Sequence == newest.Sequence && stops && invalid == nil
		switch {
		case p.Sequence == 0:
			return p, err
		case p.Sequence > newest.Sequence || winsTie:
			newest, invalid = p, err
		}
	}
	return newest, invalid
}

// oldestMachine returns the machine with the oldest image, or nil. It ignores offline machines and package
// installations, so that they cannot block a release.
func oldestMachine(machines []*Machine) (oldest *Machine) {
	for _, m := range machines {
		if !m.Alive || m.Running.Version == "" {
			continue
		}
		if oldest == nil || compareVersions(m.Running.Version, oldest.Running.Version) < 0 {
			oldest = m
		}
	}
	return oldest
}

// compareVersions compares versions in natural order: v9 sorts before v10.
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

// leadingNumber splits off the leading digits of text, and strips their leading zeros.
func leadingNumber(text string) (digits, rest string) {
	rest = strings.TrimLeft(text, "0123456789")
	return strings.TrimLeft(text[:len(text)-len(rest)], "0"), rest
}

// IsTagDue reports whether the site should start rolling out its tag's image now. Each image starts once.
func (s Input) IsTagDue() bool {
	f := s.State.Followed
	isNew := f.Image.Digest != s.State.OriginRevisions[f.Tag] && f.Image.Digest != s.State.Target.Digest
	// An OS image would replace the media's bundle before its application is installed.
	isDue := s.IsReleaseDue() || (isNew && !s.isStartingBundle())
	mayStart := f.Image.Digest != "" && f.Reason.IsZero() && !s.Now.Before(f.StartAt)
	return isDue && mayStart
}

// StartFollowed returns the decisions that start a revision of the tag or resource that the site follows.
func (s Input) StartFollowed(origin, revision string, image Image) []Decision {
	return []Decision{s.start(origin, revision, image), s.KeepTarget()}
}

// isHeldByPublisher reports whether the target came from the followed tag and its publisher has since put it on hold.
func (s State) isHeldByPublisher() bool {
	held := s.Followed.HeldDigest != "" && s.Followed.HeldDigest == s.Target.Digest
	return held && s.isFrom(s.Followed.Tag)
}

// ObserveTag records the followed tag's image and the site's start time.
type ObserveTag struct{ State TagState }

func (d ObserveTag) apply(s *State) { s.Followed = d.State }

// Describe implements [Decision].
func (d ObserveTag) Describe(name func(string) string) string {
	if d.State.Tag == "" {
		return "the site no longer follows an image tag"
	}
	return d.State.Describe(d.State.Reason.Report(name))
}

// Describe returns the tag's image and when the site will roll it out. reason is the rendered [TagState.Reason].
func (f TagState) Describe(reason condition.Report) string {
	what := fmt.Sprintf("%s points to %s", f.Tag, cmp.Or(f.Image.Version, f.Image.Digest))
	if !reason.IsZero() {
		return what + ", which this site will not roll out: " + reason.Text()
	}
	if f.StartAt.IsZero() {
		return what
	}
	return fmt.Sprintf("%s; this site's rollout starts at %s", what, f.StartAt.UTC().Format("2006-01-02 15:04 MST"))
}
