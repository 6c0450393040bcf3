package site

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/lab"
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/p2p/relay/relaytest"
	"github.com/muster-edge/muster/p2p/witness"
	"github.com/muster-edge/muster/roles"
)

// otherWitnessPort is for a site's second witness.
const otherWitnessPort = witnessPort + 1

// testWitness is a witness in the test's process.
type testWitness struct {
	*relay.Server
	// spec names the switch, which has another address in every lab.
	spec witness.Spec
}

// openWitness opens a witness for the site of a token. All have the same key, and each directory is an incarnation.
func openWitness(t testing.TB, dir, token string) testWitness {
	return openWitnessAt(t, dir, token, witnessPort)
}

// openWitnessAt is like [openWitness], but each port has its own key.
func openWitnessAt(t testing.TB, dir, token string, port int) testWitness {
	installation := relaytest.Installation(t, fmt.Sprint("switch.lab:", port), token)
	server, err := relay.Open(relay.Options{Installation: installation, Dir: dir, Log: slog.New(slog.DiscardHandler)})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, server.Close()) })
	spec, err := installation.Spec()
	require.NoError(t, err)
	return testWitness{server, spec}
}

// serveWitness serves a witness on a port of the switch until stop is called, and returns its spec.
func (s *testSite) serveWitness(server testWitness, port int) (spec string, stop func()) {
	t := s.t
	t.Helper()
	listener, err := s.ListenSwitch(t.Context(), fmt.Sprintf(":%d", port))
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(context.Background())
	var done sync.WaitGroup
	done.Go(func() {
		if err := server.Serve(ctx, listener); err != nil {
			t.Errorf("the witness: %v", err)
		}
	})
	stop = func() { cancel(); done.Wait() }
	t.Cleanup(stop)
	server.spec.Address = listener.Addr().String()
	return server.spec.String(), stop
}

// servedWitness is a witness on a site's switch that can be stopped and started again.
type servedWitness struct {
	site   *testSite
	server testWitness
	port   int
	spec   string // for p2p.witness
	cancel func() // nil while it is stopped
}

func (s *testSite) startWitness(server testWitness, port int) *servedWitness {
	s.t.Helper()
	w := &servedWitness{site: s, server: server, port: port, spec: server.spec.String()}
	w.start()
	return w
}

// startOtherWitness starts a witness with another key and port than that of [startTwoMasters].
func (s *testSite) startOtherWitness() *servedWitness {
	s.t.Helper()
	token := strings.TrimSpace(s.run(s.masters()[0], "muster", "token", "show"))
	return s.startWitness(openWitnessAt(s.t, s.t.TempDir(), token, otherWitnessPort), otherWitnessPort)
}

func (w *servedWitness) start() {
	if w.cancel == nil {
		_, w.cancel = w.site.serveWitness(w.server, w.port)
	}
}

func (w *servedWitness) stop() {
	if w.cancel != nil {
		w.cancel()
		w.cancel = nil
	}
}

// cutWitnessLink drops a node's packets from the witnesses, or to them, until restoreWitnessLinks is called.
func (s *testSite) cutWitnessLink(name string, directions ...lab.Direction) {
	s.t.Helper()
	rules := map[lab.Direction]string{
		lab.DropIn:  "iptables -A OUTPUT -d %s -p tcp --sport %d:%d -j DROP",
		lab.DropOut: "iptables -A INPUT -s %s -p tcp --dport %d:%d -j DROP",
	}
	for _, direction := range directions {
		rule := fmt.Sprintf(rules[direction], s.lanAddress(name), witnessPort, otherWitnessPort)
		s.run(lab.Switch, strings.Fields(rule)...)
	}
}

func (s *testSite) restoreWitnessLinks() {
	s.t.Helper()
	s.run(lab.Switch, "sh", "-ec", "iptables -F INPUT; iptables -F OUTPUT")
}

// setMasters changes the number of masters. Only two masters are given a witness.
func (s *testSite) setMasters(via string, count int, w *servedWitness) {
	s.t.Helper()
	values := map[string]any{"p2p.masters": count, "p2p.witness": nil}
	if count == 2 {
		values["p2p.witness"] = w.spec
	}
	s.setConfigKeys(via, values)
}

// readTiebreaker returns a node's copy of the tiebreaker's record, which is empty if there is none.
func (s *testSite) readTiebreaker(name string) (*roles.Tiebreaker, error) {
	record := new(roles.Tiebreaker)
	rows, err := s.ledger(name, roles.KeyTiebreaker)
	if err == nil && len(rows) > 0 {
		err = json.Unmarshal(rows[0].Value, record)
	}
	return record, err
}

// checkTiebreaker checks that the configured witness breaks the tie between the masters, as one of them sees it.
func (s *testSite) checkTiebreaker(master string) error {
	record, recordErr := s.readTiebreaker(master)
	policy, policyErr := lab.Call(s.t.Context(), s.Lab, master, api.GetPolicy, nil)
	status, statusErr := s.status(master)
	switch err := errors.Join(recordErr, policyErr, statusErr); {
	case err != nil:
		return err
	case !record.IsStoredOn(policy.Witness) || record.Retiring:
		return fmt.Errorf("the tiebreaker is %+v", *record)
	case policy.Kubernetes && !record.Joined:
		return errors.New("the tiebreaker does not vote in etcd yet")
	case !eitherMayFail(status.FaultTolerance):
		return fmt.Errorf("fault tolerance: %s", status.FaultTolerance)
	}
	return nil
}

// waitTiebreaker waits until both masters report that either may fail, and returns the tiebreaker.
func (s *testSite) waitTiebreaker(master, other string) roles.Tiebreaker {
	s.t.Helper()
	s.eventually(readyTimeout, "the tiebreaker votes", func() error {
		return errors.Join(s.checkTiebreaker(master), s.checkTiebreaker(other))
	})
	record, err := s.readTiebreaker(master)
	require.NoError(s.t, err)
	return *record
}

func (s *testSite) checkNoTiebreaker(name string) error {
	record, err := s.readTiebreaker(name)
	if err == nil && record.IsAssigned() {
		err = fmt.Errorf("the tiebreaker is %+v", *record)
	}
	return err
}
