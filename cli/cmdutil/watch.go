package cmdutil

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
)

const (
	// WatchInterval is the interval between status polls.
	WatchInterval = 2 * time.Second
	// UnreachableTimeout is how long to tolerate errors from a machine that responded before. It may be rebooting for
	// the rollout, and it does not recognize the user until it has loaded its ledger.
	UnreachableTimeout = 10 * time.Minute
	// ReasonDelay is how long a reason must last to be shown. It exceeds a usual drain, boot and upgrade.soak.
	ReasonDelay = 90 * time.Second
)

// Watcher polls the progress of an operation that the site carries out by itself.
type Watcher[T any] struct {
	Subject  string // "the rollout"
	Hint     string // tells the user how to resume watching
	Endpoint api.Endpoint[api.Empty, T]
	Print    func(p *Progress, current T) error
	IsDone   func(current T) bool
}

// Watch prints the progress until the operation is done. It tolerates temporary outages of the agent.
func (s Watcher[T]) Watch(c *cobra.Command) (current T, err error) {
	progress := NewProgress(c.ErrOrStderr())
	var lastResponse time.Time
	tick := time.NewTicker(WatchInterval)
	defer tick.Stop()
	for {
		current, err = Call(c, s.Endpoint, nil)
		switch {
		case err != nil && lastResponse.IsZero():
			return current, err
		case err != nil && time.Since(lastResponse) > UnreachableTimeout:
			return current, TimeoutError(fmt.Errorf("%s continues, but its status is unavailable: %w", s.Subject, err))
		case err != nil:
			if err := progress.Report("", DescribeOutage(err), nil); err != nil {
				return current, err
			}
		default:
			lastResponse = time.Now()
			if err := s.Print(progress, current); err != nil || s.IsDone(current) {
				return current, err
			}
		}
		select {
		case <-c.Context().Done():
			return current, TimeoutError(errors.New("interrupted; " + s.Subject + " continues. " + s.Hint))
		case <-tick.C:
		}
	}
}

// DescribeOutage describes an error from an agent that responded earlier. Agents restart during rollouts, so the
// message does not suggest troubleshooting.
func DescribeOutage(err error) string {
	if _, isResponse := errors.AsType[*api.ExitError](err); isResponse && !errors.Is(err, api.ErrNoAgent) {
		return err.Error()
	}
	return "Waiting for the agent, which may be restarting."
}

// Progress prints a line when a node or the site enters a step, and the reason why it stays there only if that lasts.
type Progress struct {
	out   io.Writer
	steps map[string]*stepProgress
}

type stepProgress struct {
	text     string
	lastLine string
	// lasted is how long each kind of reason has applied in this step, since it was last due. Reasons that alternate, as
	// in a crash loop, add up.
	lasted     map[condition.Kind]time.Duration
	reportedAt time.Time
}

// NewProgress returns a Progress that has printed nothing.
func NewProgress(out io.Writer) *Progress {
	return &Progress{out: out, steps: map[string]*stepProgress{}}
}

// Report takes the current step of key, which is a machine ID or "" for the site. The last of the reasons is their
// cause. An empty step has no line of its own.
func (p *Progress) Report(key, step string, reasons condition.Reports) error {
	s := p.steps[key]
	line := ""
	if s == nil || condition.WithoutDurations(s.text) != condition.WithoutDurations(step) {
		s = &stepProgress{text: step, lasted: map[condition.Kind]time.Duration{}, reportedAt: time.Now()}
		p.steps[key] = s
		line = step
	}
	if len(reasons) > 0 {
		cause := reasons[len(reasons)-1].Kind()
		s.lasted[cause] += time.Since(s.reportedAt)
		if s.lasted[cause] >= ReasonDelay {
			s.lasted[cause] = 0
			line = strings.TrimPrefix(api.WithConditions(step, reasons), ": ")
		}
	}
	s.reportedAt = time.Now()
	if line == "" || condition.WithoutDurations(line) == s.lastLine {
		return nil
	}
	s.lastLine = condition.WithoutDurations(line)
	_, err := fmt.Fprintf(p.out, "%s  %s\n", time.Now().Format(time.TimeOnly), line)
	return err
}
