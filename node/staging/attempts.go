package staging

import (
	"errors"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/backoff"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/image"
)

var downloadBackoff = backoff.Policy{Min: 10 * time.Second, Max: 10 * time.Minute}

// maxMismatches is how often content is downloaded that fails its digest. Once may be an accident in transit.
const maxMismatches = 2

// Attempts are the failed attempts to download one OS image or bundle. Whatever downloads without being asked by a user
// retries by these rules. The zero value has no failures.
type Attempts struct {
	Count   int
	Err     error // of the last one
	RetryAt time.Time

	mismatches int
}

// Fail records a failed attempt. Package image never blames the content for a peer's bad copy, so a mismatch comes from
// the origin: a registry, a mirror or a file.
func (a *Attempts) Fail(err error) {
	a.Count++
	a.RetryAt = time.Now().Add(downloadBackoff.Delay(a.Count))
	a.Err = err
	if errors.Is(err, image.ErrDigest) || errors.Is(err, image.ErrTruncated) {
		a.mismatches++
	}
}

// IsDue reports whether the next attempt may begin. It never may after a [Attempts.FinalFailure].
func (a Attempts) IsDue() bool { return a.FinalFailure("").IsZero() && !time.Now().Before(a.RetryAt) }

// FinalFailure returns why another download of the content with this name would be pointless, or the zero condition.
func (a Attempts) FinalFailure(name string) condition.Condition {
	switch {
	case errors.Is(a.Err, upgrade.ErrRenumbered):
		return Condition(name, a.Err)
	case a.mismatches >= maxMismatches:
		return condition.ReleaseCorrupt.New("image", name, "error", Condition(name, a.Err).Args["error"])
	}
	return condition.Condition{}
}
