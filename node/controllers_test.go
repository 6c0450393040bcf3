package node

import (
	"context"
	"reflect"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/network"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/facts"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/membership"
)

var (
	// peerSources are the types whose changes [controller.Loop.Peers] signals.
	peerSources = []reflect.Type{
		reflect.TypeFor[p2p.Host](), reflect.TypeFor[membership.Membership](), reflect.TypeFor[facts.Store](),
		reflect.TypeFor[site.FactCache](),
	}
	// opaqueTypes need no declaration. A change of the ledger wakes all controllers, the environment reveals only the
	// names of nodes, and a CancelFunc returns nothing.
	opaqueTypes = []reflect.Type{
		reflect.TypeFor[ledger.Ledger](), reflect.TypeFor[controller.Env](), reflect.TypeFor[context.CancelFunc](),
	}
	// closureName matches closures and method values, whose variables reflection cannot see.
	closureName = regexp.MustCompile(`\.func\d+|-fm$`)
)

// peerSearch looks for a way from a value to a peer source.
type peerSearch struct{ visited map[visit]bool }

type visit struct {
	typ     reflect.Type
	address uintptr
}

// find returns the fields that lead from v to a peer source or a closure, or false if there are none.
func (s peerSearch) find(v reflect.Value) (path string, found bool) {
	t := v.Type()
	if slices.Contains(peerSources, t) {
		return " (" + t.String() + ")", true
	}
	if slices.Contains(opaqueTypes, t) {
		return "", false
	}
	switch t.Kind() {
	case reflect.Func:
		return " (closure)", !v.IsNil() && closureName.MatchString(runtime.FuncForPC(v.Pointer()).Name())
	case reflect.Interface:
		if !v.IsNil() {
			return s.find(v.Elem())
		}
	case reflect.Pointer, reflect.Map, reflect.Slice:
		key := visit{t, v.Pointer()}
		if s.visited[key] {
			return "", false
		}
		s.visited[key] = true
		return s.findAny(elementsOf(v))
	case reflect.Array:
		return s.findAny(elementsOf(v))
	case reflect.Struct:
		return s.findInFields(v)
	}
	return "", false
}

func (s peerSearch) findAny(values []reflect.Value) (string, bool) {
	for _, v := range values {
		if path, found := s.find(v); found {
			return path, true
		}
	}
	return "", false
}

func (s peerSearch) findInFields(v reflect.Value) (string, bool) {
	pkg := v.Type().PkgPath()
	isOurs := pkg == "" || strings.HasPrefix(pkg, "github.com/muster-edge/muster/")
	if !isOurs && pkg != "sync/atomic" {
		return "", false
	}
	for field, value := range v.Fields() {
		if path, found := s.find(value); found {
			return "." + field.Name + path, true
		}
	}
	return "", false
}

// elementsOf returns what a pointer or a container holds, and a zero element that stands for what it may hold later.
func elementsOf(v reflect.Value) []reflect.Value {
	all := []reflect.Value{reflect.Zero(v.Type().Elem())}
	switch {
	case v.Kind() != reflect.Pointer:
		for _, element := range v.Seq2() {
			all = append(all, element)
		}
	case !v.IsNil():
		all = append(all, v.Elem())
	}
	return all
}

// stoppedMember returns an agent that booted from a slot and ran in a site, so that all its controllers can be wired.
func stoppedMember(t *testing.T) *testAgent {
	a := newTestAgent(t, "member", loopbackConfig(testToken(t), "", 1))
	a.opts.Slots = trialSlots{}
	a.start()
	a.waitUntil("running", func() bool { return a.phase().Phase == api.PhaseRunning })
	a.stop()
	return a
}

// The loop records what a controller reads from its snapshot. It cannot record what the controller reads through its
// dependencies, so this test follows them.
func TestControllers_DeclareAccessToPeers(t *testing.T) {
	t.Parallel()
	a := stoppedMember(t)
	a.resolverMonitor.Probe = network.ProbeResolver // instead of the test's closure

	for _, c := range a.member.Load().controllers() {
		if c.Input == controller.NoSnapshot {
			continue // every change wakes it
		}
		path, found := peerSearch{visited: map[visit]bool{}}.find(reflect.ValueOf(c.Reconciler))
		if found {
			assert.True(t, c.WatchesPeers, "%s must set WatchesPeers, because of %T%s", c.Name, c.Reconciler, path)
		} else {
			assert.False(t, c.WatchesPeers, "%s sets WatchesPeers without need", c.Name)
		}
	}
}
