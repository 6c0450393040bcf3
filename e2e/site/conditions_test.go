package site

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
)

// conditions returns the conditions that a node reports.
func (s *testSite) conditions(name string) (condition.Reports, error) {
	status, err := s.status(name)
	return status.Conditions, err
}

// conditionsAndCauses adds the causes of the checks that fail on the node, or for its site.
func (s *testSite) conditionsAndCauses(name string) (condition.Reports, error) {
	status, err := s.status(name)
	all := status.Conditions
	for _, check := range status.Health.Checks {
		for _, cause := range check.Causes {
			isCopy := check.Name == api.CheckNodes || check.Name == api.CheckKubernetes // of the node's conditions
			if !isCopy && (cause.Node == "" || cause.Node == status.ID) {
				all = append(all, cause)
			}
		}
	}
	return all, err
}

// waitFailedChecks waits until exactly these checks do not pass, as a node sees its site.
func (s *testSite) waitFailedChecks(name string, want ...api.CheckName) api.Health {
	s.t.Helper()
	var status api.Status
	s.eventually(readyTimeout, fmt.Sprintf("the failed checks on %s are %v", name, want), func() (err error) {
		if status, err = s.status(name); err != nil {
			return err
		}
		for _, check := range api.CheckNames {
			if c := status.Health.Check(check); c.State.IsOK() == slices.Contains(want, check) {
				return fmt.Errorf("%s is %s: %s", c.Name, c.State, c.Causes.Paragraph())
			}
		}
		return nil
	})
	return status.Health
}

// waitCondition waits until a node reports a condition with this code whose text contains every part, and returns it.
// The text includes the hostname of the node that the condition is about. Parts should be values such as names or
// addresses, so that tests do not depend on the message's wording.
func (s *testSite) waitCondition(timeout time.Duration, name string, code condition.Code, parts ...string) condition.Report {
	s.t.Helper()
	var found condition.Report
	s.eventually(timeout, fmt.Sprintf("%s reports %s %q", name, code, parts), func() error {
		all, err := s.conditionsAndCauses(name)
		if err != nil {
			return err
		}
		for _, found = range all {
			isMissing := func(part string) bool { return !strings.Contains(found.String(), part) }
			if found.Code == code && !slices.ContainsFunc(parts, isMissing) {
				return nil
			}
		}
		return fmt.Errorf("it reports %v", all)
	})
	return found
}

// waitNoCondition waits until a node no longer reports this code.
func (s *testSite) waitNoCondition(timeout time.Duration, name string, code condition.Code) {
	s.t.Helper()
	s.eventually(timeout, fmt.Sprintf("%s no longer reports %s", name, code), func() error {
		all, err := s.conditionsAndCauses(name)
		if report, found := all.Find(code); found {
			return errors.New(report.String())
		}
		return err
	})
}

// checkNoConditions returns an error if one of these nodes has a condition. It ignores warnings about the test's
// configuration.
func (s *testSite) checkNoConditions(names ...string) error {
	for _, name := range names {
		all, err := s.conditions(name)
		if err != nil {
			return err
		}
		for _, r := range all {
			if r.Code != condition.ConfigWarning && r.Code != condition.PolicyDrift {
				return fmt.Errorf("%s reports %s: %s", name, r.Code, r)
			}
		}
	}
	return nil
}

// why returns what `muster why` prints in a node, healthy or not.
func (s *testSite) why(name string) string {
	s.t.Helper()
	out, err := s.Why(s.t.Context(), name)
	require.NoError(s.t, err)
	return out
}
