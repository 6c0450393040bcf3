package k3s

import (
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/muster-edge/muster/internal/fetch"
	"github.com/muster-edge/muster/node/k3s/upstream"
)

// ends tells a K3s that ends again and again from one that is starting. Such a K3s looks well for some seconds each
// time: its API server answers before its kubelet finds out what it cannot take.
type ends struct {
	known    bool // restarts is
	restarts int  // systemd's count at the last look
	count    int  // since K3s was last well for wellAgain
	words    string
	last     time.Time // when K3s last was seen to have ended
	well     time.Time // since when K3s looks well; the zero time while it does not
}

const (
	// endsAgain is how often K3s ends before it counts as ill while it looks well: a server that joins may end once when
	// etcd is busy.
	endsAgain = 2
	// wellAgain is longer than K3s takes from its API server's first answer to its end.
	wellAgain = 20 * time.Second
	// runsOn is for how long K3s has to run until its former ends say nothing of it. Its node may not be Ready for
	// another reason, for example until somebody installs the CNI.
	runsOn = 5 * time.Minute
)

// look takes in what was just seen of K3s, and corrects it while K3s ends again and again. lastWords is asked after each
// end.
func (e ends) look(now State, role Role, restarts int, at time.Time, lastWords func() string) (State, ends) {
	ended := 0
	if e.known {
		ended = max(0, restarts-e.restarts) // it starts from 0 when somebody stops the unit
	}
	e.known, e.restarts = true, restarts
	e.count += ended
	switch {
	case ended > 0:
		e.words, e.last, e.well = lastWords(), at, time.Time{}
	case now.Running && at.Sub(e.last) >= runsOn:
		e.count = 0
	case now.Waiting != "":
		e.well = time.Time{}
	case e.well.IsZero():
		e.well = at
	case at.Sub(e.well) >= wellAgain:
		e.count = 0
	}
	if e.count >= endsAgain {
		now.Failing, now.Serving, now.NodeReady = true, false, false
	}
	if e.count > 0 && (now.Failing || now.Waiting != "") {
		now.Waiting = e.sentence(role)
	}
	return now, e
}

func (e ends) sentence(role Role) string {
	often := "K3s has ended"
	if e.count > 1 {
		often = fmt.Sprintf("K3s has ended %d times in a row", e.count)
	}
	log := "`journalctl -u " + strings.TrimSuffix(service(role), ".service") + "`"
	if e.words == "" {
		return fmt.Sprintf("%s: %s may say why", often, log)
	}
	if strings.Contains(e.words, "x509: certificate has expired or is not yet valid") {
		return fmt.Sprintf("%s: %s; %s (%s has the rest)", often, e.words, fetch.ClockHint, log)
	}
	return fmt.Sprintf("%s: %s; if that is a setting, correct %s or the file that has it (%s has the rest)",
		often, e.words, argsOf(role), log)
}

// argsOf is the key of the configuration that has K3s's arguments in that role.
func argsOf(role Role) string {
	if role == Agent {
		return "k3s-agent.args"
	}
	return "k3s.args"
}

// secret matches a password in front of a datastore's host, a K3s token, or the value in NAME=VALUE if the name
// suggests a secret.
var secret = regexp.MustCompile(`\S*:\S*@|K10\w+::\S*|(?i:[\w-]*(passw|secret|token|key)[\w-]*)=\S*`)

// lastWords returns the reason that K3s last gave for exiting, on one line and without secrets.
func lastWords(log string) string {
	const longest = 300 // every node hears of it
	words := strings.Join(strings.Fields(secret.ReplaceAllString(upstream.ExitReason(log), "…")), " ")
	if len(words) > longest {
		words = strings.ToValidUTF8(words[:longest], "") + "…"
	}
	return words
}
