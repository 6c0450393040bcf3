package login

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/muster-edge/muster/api"
)

// verdictTimeout is how long a new site gets to start its CNI and add-ons, and to repeat its checks.
const verdictTimeout = 90 * time.Second

// awaitVerdict describes the site's health. Nodes are Ready before the first checks pass, so it waits briefly.
func (l *Login) awaitVerdict(ctx context.Context) string {
	defer l.disconnect()
	return l.describeVerdict(ctx, func(ctx context.Context) (api.Summary, []api.Node, error) {
		return ask(ctx, l, api.GetSummary)
	})
}

func (l *Login) describeVerdict(ctx context.Context, get func(context.Context) (api.Summary, []api.Node, error)) string {
	ctx, cancel := context.WithTimeout(ctx, verdictTimeout)
	defer cancel()
	var verdict api.SiteVerdict
	_ = l.poll(ctx, func(ctx context.Context) error { // the login has succeeded, however this ends
		summary, nodes, err := get(ctx)
		if err != nil {
			return err
		}
		verdict = summary.Health.Verdict()
		if verdict == api.SiteDegraded && !slices.ContainsFunc(nodes, needsUser) {
			return errors.New("waiting for the site's checks to pass")
		}
		return nil
	})
	switch verdict {
	case api.SiteHealthy:
		return "The site is healthy."
	case "":
		return fmt.Sprintf("The site has not reported its health. Run `muster --site %s why`.", l.Site.Name)
	}
	return fmt.Sprintf("The site is %s. Run `muster --site %s why` for the cause.", verdict, l.Site.Name)
}

// needsUser reports whether a node keeps the site degraded however long the login waits.
func needsUser(n api.Node) bool { return n.Phase == api.PhaseUnreachable || lacksCNI(n) }
