package site

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"text/template"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/lab"
)

// alertWindow is longer than an alert can take: a new coordinator's 90 seconds, the delay of a minute, and an evaluation.
const alertWindow = 3 * time.Minute

// phone stands for ntfy and its app. Like handleBodyAsTemplatedTextMessage in ntfy's server/server.go, it executes the
// query parameters t and m as templates on the request's JSON.
type phone struct {
	site *testSite
	// notify is the setting from "The first year", with the phone's address.
	notify string

	mu       sync.Mutex
	messages []string // each begins with its title
}

func startPhone(s *testSite) *phone {
	address, err := s.SwitchAddr()
	require.NoError(s.t, err)
	steps := readPage(s.t, firstYearPage)
	setting := steps[slices.IndexFunc(steps, func(step guideStep) bool { return step.path != "" })].content
	url := "http://" + address.String() + ":8099"
	p := &phone{site: s, notify: strings.NewReplacer("https://ntfy.sh", url, "https://hc-ping.com", url).Replace(setting)}

	routes := http.NewServeMux()
	routes.HandleFunc("POST /TOPIC", p.receive)
	listener, err := s.ListenSwitch(s.t.Context(), ":8099")
	require.NoError(s.t, err)
	server := &http.Server{Handler: routes}
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(listener) }) // returns when the server is closed
	s.t.Cleanup(func() {
		_ = server.Close() // a graceful shutdown would hang on a powered-off node
		serving.Wait()
	})
	return p
}

func (p *phone) receive(_ http.ResponseWriter, r *http.Request) {
	t, query := p.site.t, r.URL.Query()
	var body any
	assert.NoError(t, json.NewDecoder(r.Body).Decode(&body))
	assert.Equal(t, "yes", query.Get("tpl"))
	var message strings.Builder
	parsed, err := template.New("").Option("missingkey=error").Parse(query.Get("t") + "\n" + query.Get("m"))
	if assert.NoError(t, err) {
		assert.NoError(t, parsed.Execute(&message, body))
	}
	t.Logf("%s, the phone shows:\n%s", time.Now().Format(time.TimeOnly), &message)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.messages = append(p.messages, message.String())
}

func (p *phone) received() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.messages)
}

// requireMessages waits for a message for each pattern, and requires that no other has arrived since the start.
func (p *phone) requireMessages(patterns ...string) {
	p.site.t.Helper()
	p.site.eventually(readyTimeout, "the phone rings", func() error {
		if got := p.received(); len(got) < len(patterns) {
			return fmt.Errorf("it has only %q", got)
		}
		return nil
	})
	got := p.received()
	require.Len(p.site.t, got, len(patterns))
	for i, pattern := range patterns {
		require.Regexp(p.site.t, pattern, got[i])
	}
}

func unreachableAlert(node string) string {
	return `^home\n` + node + `: The node has been unreachable for \w+\.\nCheck its power and its network\.`
}

const recoveryAlert = `^home\nThe site has recovered\.\n`

// It runs no Kubernetes. TestReleaseFirstYear_RunsAsWritten does, and so covers a snapshot too.
func TestLongAlerts_RingOnlyWhenAPersonMustAct(t *testing.T) {
	t.Parallel()
	l := newOwnerLaptop(t, startSite(t, 0, cloudConfig{NoK3s: true}, withoutK3sBinary, withImage(buildImage(t, "v0.1.0", nil))))
	p := startPhone(l.testSite)
	l.requireShell(api.ExitOK, fmt.Sprintf(`muster image pack --root %s --version v0.2.0 --out next.tar
		muster config init --name home --masters 3 | sed 's/enabled: true/enabled: false/; /pod_security/d' >site.yaml
		echo '%s' >>site.yaml`, strings.TrimPrefix(buildImage(t, "v0.2.0", nil), "dir:"), p.notify))
	l.flash(3)
	l.requireShell(api.ExitOK, "muster login site.yaml --yes --timeout 5m")

	t.Log("an upgrade, and a new machine")
	l.requireShell(api.ExitOK, "muster rollout start next.tar --wait")
	l.flash(1)
	l.waitRows(readyTimeout, "all nodes run v0.2.0", func(r lab.NodeStatus) bool { return r.Ready && r.ImageVersion == "v0.2.0" })
	hold(t, alertWindow) // until then, the upgrade would excuse an outage
	p.requireMessages()

	coordinator := l.coordinator()
	followers := slices.DeleteFunc(l.masters(), func(name string) bool { return name == coordinator })
	for _, node := range []string{followers[0], coordinator} {
		t.Logf("%s has no cable for ten seconds", node)
		require.NoError(t, l.Link(t.Context(), node, lab.LinkChange{Down: new(true)}))
		hold(t, 10*time.Second)
		require.NoError(t, l.Link(t.Context(), node, lab.LinkChange{Down: new(false)}))
		l.waitWhy(shortTimeout, node, "The site is healthy")
	}
	hold(t, alertWindow)
	p.requireMessages()

	t.Log("the coordinator dies, and is repaired")
	dead := l.coordinator()
	alert := unreachableAlert(l.assignments()[dead].Hostname)
	require.NoError(t, l.Kill(t.Context(), dead))
	p.requireMessages(alert)
	require.NoError(t, l.Start(t.Context(), dead))
	p.requireMessages(alert, recoveryAlert)
}
