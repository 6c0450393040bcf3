package soak

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"time"

	"github.com/muster-edge/muster/e2e/soak/judge"
)

// pair is a release with the site's secret for it. With -kubectl, a release is only an OS image, and the secret stays.
type pair struct {
	version, paymentKey string
	// os is the version of the release's OS image.
	os string
	// base is the text of baseFile that names the release.
	base string
}

const baseFile = "fleet/base.yaml"

// valueName returns the chart's name for the payment key. Each release has another, so that no chart works with the
// values of another.
func (p pair) valueName() string { return "paymentKey_" + p.version }

// pairChange is a kind of change to the application. Each has a new payment key.
type pairChange struct {
	// command is what the tills of a new release run. Without it, only the values change.
	command  string
	hasNewOS bool
	// typo is appended to the payment key.
	typo  string
	isBad bool
}

func (c pairChange) list(s *soak, _ context.Context) ([]fault, error) {
	f := fault{inject: func(ctx context.Context, lift *undoStack) error { return s.changePair(ctx, c, lift) }}
	f.restartsAgent = c.hasNewOS
	return []fault{f}, nil
}

func (s *soak) nextPair(ctx context.Context, c pairChange) (pair, error) {
	s.pairs++
	next := s.goodPair
	next.paymentKey = fmt.Sprintf("key-%d%s", s.pairs, c.typo)
	if c.command == "" {
		return next, nil
	}
	next.version = fmt.Sprintf("v%d", s.pairs)
	if c.hasNewOS {
		next.os = next.version
	}
	publish := s.publish
	if s.usesKubectl {
		next.paymentKey, publish = s.goodPair.paymentKey, s.publishOS
	}
	if err := publish(ctx, next, c); err != nil {
		return next, fmt.Errorf("publish %s: %w", next.version, err)
	}
	s.logf("  published %s", next.version)
	base, err := os.ReadFile(s.path(baseFile))
	next.base = string(base)
	return next, err
}

// applyPair commits and applies a pair, and waits for the verdict.
func (s *soak) applyPair(ctx context.Context, p pair, flags ...string) error {
	if err := s.write(baseFile, p.base); err != nil {
		return err
	}
	if !s.usesKubectl {
		if err := s.writeSecrets(ctx, p); err != nil {
			return err
		}
	}
	args := append([]string{"fleet", "apply", "--yes", "--commit", "Apply " + p.version}, flags...)
	if out, err := s.laptop(ctx, args...); err != nil {
		return fmt.Errorf("%w\n%s", err, out)
	}
	s.logf("  the site runs %s with %s", p.version, p.paymentKey)
	return nil
}

// installApplication needs no --now with a bundle, because Muster knows that such a new site has nothing to interrupt.
func (s *soak) installApplication(ctx context.Context) error {
	var flags []string
	if s.usesKubectl {
		flags = []string{"--now"}
	}
	s.paymentKeys.Store(&[]string{s.goodPair.paymentKey})
	if err := s.applyPair(ctx, s.goodPair, flags...); err != nil {
		return err
	}
	return s.checkOS(ctx, s.goodPair.os)
}

// changePair applies a change, and records what Muster's verdict on it was worth.
func (s *soak) changePair(ctx context.Context, c pairChange, lift *undoStack) error {
	next, err := s.nextPair(ctx, c)
	if err != nil {
		return err
	}
	s.paymentKeys.Store(&[]string{s.goodPair.paymentKey, next.paymentKey})
	hasBadOS := c.isBad && c.hasNewOS
	if hasBadOS {
		stop, err := s.crashTillsOn(ctx, next.os)
		if err != nil {
			return err
		}
		lift.push(stop)
	}
	failure := s.applyPair(ctx, next, "--now")
	result := judge.Change{At: time.Now(), IsBad: c.isBad, IsDone: failure == nil}
	if !result.IsDone {
		if !s.hasRolledBack(ctx) {
			return failure
		}
		s.logf("  rolled back: %v", failure)
	}
	if result.IsDone && !c.isBad {
		s.goodPair = next
	} else {
		lift.push(func(ctx context.Context) error { return s.applyPair(ctx, s.goodPair, "--now") })
	}
	s.paymentKeys.Store(&[]string{s.goodPair.paymentKey})
	switch {
	case result.IsDone && c.hasNewOS:
		result.Err = s.checkOS(ctx, next.os)
	case hasBadOS:
		result.Err = s.waitForOSRollback(ctx)
	}
	result.Err = errors.Join(result.Err, s.sellAcrossRestart(ctx))
	s.journal.record(func(o *judge.Observations) { o.Changes = append(o.Changes, result) })
	return nil
}

// checkOS fails unless every machine has booted a version of the OS.
func (s *soak) checkOS(ctx context.Context, version string) error {
	rows, err := s.Status(ctx)
	for _, row := range rows {
		if row.ImageVersion != version {
			return fmt.Errorf("%s runs OS %q instead of %s", row.Name, row.ImageVersion, version)
		}
	}
	return err
}

func (s *soak) hasRolledBack(ctx context.Context) bool {
	var status struct {
		State       string
		Application struct{ State string }
	}
	err := s.query(ctx, &status, "--site", siteName, "rollout", "status")
	hasApplication := s.usesKubectl || status.Application.State == "installed"
	return err == nil && status.State == "halted" && hasApplication
}

// salesPerCheck is enough to reach every till.
const salesPerCheck = 10

// sellAcrossRestart requires sales from the pods that run, and from new ones, which read the Secret again.
func (s *soak) sellAcrossRestart(ctx context.Context) error {
	sell := func(ctx context.Context) error {
		for range salesPerCheck {
			if _, err := s.callTill(ctx, http.MethodPut, "/sales/0"); err != nil {
				return err
			}
		}
		return nil
	}
	if err := poll(ctx, 3*saleTimeout, sell); err != nil { // a replaced pod may still be stopping
		return fmt.Errorf("before a restart: %w", err)
	}
	if err := s.restartTills(ctx); err != nil {
		return fmt.Errorf("restart the tills: %w", err)
	}
	if err := poll(ctx, judge.ReportDeadline, sell); err != nil {
		return fmt.Errorf("after a restart: %w", err)
	}
	return nil
}
