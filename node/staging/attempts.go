package staging

import (
	"errors"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/backoff"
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

// IsDue reports whether the next attempt may begin. It never may once the content has proved corrupt.
func (a Attempts) IsDue() bool { return a.mismatches < maxMismatches && !time.Now().Before(a.RetryAt) }

// Corruption returns a condition if the content with this name has proved corrupt, and the zero condition otherwise.
func (a Attempts) Corruption(name string) condition.Condition {
	if a.mismatches < maxMismatches {
		return condition.Condition{}
	}
	return condition.ReleaseCorrupt.New("image", name, "error", Condition(name, a.Err).Args["error"])
}
