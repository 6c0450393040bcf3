package coordinator

import (
	"context"
	"fmt"
	"log/slog"
	"reflect"
	"strings"
	"time"

	"github.com/muster-edge/muster/node/k3s/admin"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// Rights has Kubernetes allow the site's operators what their roles say, while this node coordinates. Their
// certificates only say who they are: a role that ends or changes does so in Kubernetes, too.
type Rights struct {
	Ledger  Office
	Serving func() bool // this node's API server answers
	Cluster RightsCluster
	Event   func(kind, what, reason string)
	Log     *slog.Logger

	given   map[string][]admin.Person // what this coordinator last told Kubernetes
	next    time.Time                 // when to look whether it is still so
	changed time.Time                 // when it last was not
}

// RightsCluster is a cluster that can be told what people may in it; *admin.Cluster is one.
type RightsCluster interface {
	Allow(ctx context.Context, may map[string][]admin.Person) (changed []string, former []admin.Person, err error)
	Almighty(ctx context.Context) ([]string, error)
	Dismiss(ctx context.Context, former []admin.Person) error
}

const (
	// rightsEvery is how often it is looked for what others changed: by hand, or by going back to a snapshot.
	rightsEvery = 30 * time.Second
	// rightsHeard is how long another API server may take to hear that somebody is no admin any more. A binding that was
	// made until then is there afterwards.
	rightsHeard = 5 * time.Second
	// maxAlmighty bounds what an event names.
	maxAlmighty = 20
)

// Run tells Kubernetes what changed, and says what somebody who is no admin any more may have left there.
func (r *Rights) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	if s.LeaderSince.IsZero() || !s.State.Policy.Kubernetes || s.State.CAHash() == "" {
		r.given, r.next = nil, time.Time{}
		return nil, nil
	}
	if last := s.State.Restore; last != nil && last.Step == roles.RestoreServing {
		r.given = nil // one master serves already, with what operators might when the snapshot was taken
	}
	may := mayIn(s)
	same := reflect.DeepEqual(may, r.given)
	// Until this node has begun its place anew, the API server here belongs to a cluster that the site has given up.
	if tenure := s.State.RoleGenerations[s.Self]; !r.Serving() || tenure.Cleared < tenure.N {
		r.next = time.Time{}
		if same || len(may) == 0 && r.given == nil { // a site without operators keeps its coordinator
			return nil, nil
		}
		return passOn(ctx, s, r.Ledger, "this node coordinates, and its own API server has to answer before Kubernetes hears what operators may")
	}
	if same && time.Now().Before(r.next) {
		return nil, nil
	}
	changed, former, err := r.Cluster.Allow(ctx, may)
	if len(changed) > 0 {
		r.changed = time.Now()
		r.Log.Info("Kubernetes allows operators what their roles say", "reason", "changed "+strings.Join(changed, ", "))
	}
	if err != nil {
		return nil, err
	}
	r.given, r.next = may, time.Now().Add(rightsEvery)
	if heard := r.changed.Add(rightsHeard); len(changed) > 0 || len(former) > 0 && time.Now().Before(heard) {
		r.next = heard
		return nil, nil
	}
	if len(former) == 0 {
		return nil, nil
	}
	if err := r.dismiss(ctx, former); err != nil {
		r.next = time.Time{}
		return nil, err
	}
	return nil, nil
}

// mayIn returns who may do what each right is, by the decisions.
func mayIn(s *site.Snapshot) map[string][]admin.Person {
	may := map[string][]admin.Person{}
	for id, operator := range roles.All[roles.User](s.View, roles.PrefixUser) {
		for _, right := range roles.AccessLevels {
			if operator.Level.Includes(right) {
				may[string(right)] = append(may[string(right)], admin.Person{ID: string(id), Name: operator.Name})
			}
		}
	}
	return may
}

// dismiss says who may do everything in Kubernetes beside the site's admins. The power may fail before that is noted: then
// it is said once more.
func (r *Rights) dismiss(ctx context.Context, former []admin.Person) error {
	almighty, err := r.Cluster.Almighty(ctx)
	if err != nil {
		return err
	}
	found := "nobody else than the site's admins may do everything there"
	if n := len(almighty); n > 0 {
		found = "look whether these are to stay, they may do everything there: " + strings.Join(almighty[:min(n, maxAlmighty)], "; ")
		if n > maxAlmighty {
			found += fmt.Sprintf("; and %d more", n-maxAlmighty)
		}
	}
	names := roles.SortedNames(former, func(p admin.Person) string { return p.Name })
	// One who foresaw the end could have written the names of thousands there, or a long one.
	what := fmt.Sprintf("no admin in Kubernetes any more: %.200s", strings.Join(names, ", "))
	r.Log.Warn(what, "reason", found)
	r.Event("operator", what, found)
	return r.Cluster.Dismiss(ctx, former)
}
