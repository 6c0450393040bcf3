package ui

import (
	"cmp"
	"context"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/roles"
)

// deed is something that people do to a site here. What it comes to is said first, and a form then asks for it.
type deed struct {
	// propose says what it comes to; nil where that goes without saying.
	propose func(context.Context, *Server, asked) (proposal, error)
	// do returns what came of it, in a sentence.
	do func(context.Context, *Server, asked) (string, error)
	// back is the page that shows it afterwards; "" is that of the machine.
	back string
}

var deeds = map[string]deed{
	"restart":   {proposeRestart, restart, ""},
	"replace":   {proposeChange(roles.RequestReplace), change(roles.RequestReplace), ""},
	"remove":    {proposeChange(roles.RequestRemove), change(roles.RequestRemove), "machines"},
	"start":     {proposeStart, start, "image"},
	"stop":      {proposeStop, moveRollout(api.RolloutStop), "image"},
	"undo":      {proposeUndo, moveRollout(api.RolloutUndo), "image"},
	"pause":     {nil, moveRollout(api.RolloutPause), "image"},
	"resume":    {nil, moveRollout(api.RolloutResume), "image"},
	"configure": {proposeConfiguration, configure, "configuration"},
	"revert":    {proposeReversal, revert, "configuration"},
	"follow":    {nil, follow, "configuration"},
	"rotate":    {proposeRotation, rotate, "token"},
	"dismiss":   {proposeDismissal, dismiss, "access"},
}

// asked is what somebody wants done.
type asked struct {
	seen
	Machine machine // that it is about, if it is about one
	Form    url.Values
}

// takenBack tells whether a deed is not to be done after all.
func (a asked) takenBack() bool { return a.Form.Has("cancel") }

// proposal says what a deed comes to.
type proposal struct {
	What    string
	Effects []string // a sentence each
	// Difference is a text before and after, as `diff -u` shows it, and Instead what the new one takes the place of.
	Difference, Instead string
	// Do and Cancel are what the buttons say; "" leaves one out. Back is where the way out leads, and Edit where somebody can
	// mend what they wrote.
	Do, Cancel, Back, Edit string
}

// read takes down what somebody wants done.
func (d deed) read(ctx context.Context, s *Server, r *http.Request, v view) (a asked, back string, err error) {
	if err := r.ParseForm(); err != nil {
		return a, ".", err
	}
	if v.seen, err = s.confirmed(ctx, v.seen); err != nil {
		return a, ".", err
	}
	a = asked{seen: v.seen, Form: r.Form}
	if name := r.Form.Get("machine"); name != "" || d.back == "" {
		if a.Machine, err = v.find(name); err != nil {
			return a, "machines", err
		}
	}
	return a, cmp.Or(d.back, "machines/"+url.PathEscape(a.Machine.Name())), nil
}

// propose shows what a deed comes to.
func (s *Server) propose(w http.ResponseWriter, r *http.Request) {
	d := deeds[r.PathValue("deed")]
	if d.propose == nil {
		http.NotFound(w, r)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), askTimeout)
	defer cancel()
	v := s.view(r, "")
	var p proposal
	a, back, err := d.read(ctx, s, r, v)
	if err == nil {
		p, err = d.propose(ctx, s, a)
	}
	if err != nil {
		p = proposal{What: "This cannot be done now", Edit: p.Edit}
		v.Notice = notice{err.Error(), true}
	}
	p.Back = back
	v.Title, v.Body, v.Still = p.What, p, true
	show(w, "proposal", v)
}

// doTimeout is for how long a site may take to decide something.
const doTimeout = 30 * time.Second

// do does what a form asks for, and sends the browser to a page that can be loaded again.
func (s *Server) do(w http.ResponseWriter, r *http.Request) {
	d := deeds[r.PathValue("deed")]
	if d.do == nil {
		http.NotFound(w, r)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), doTimeout)
	defer cancel()
	var said notice
	a, back, err := d.read(ctx, s, r, s.view(r, ""))
	if err == nil {
		said.Text, err = d.do(ctx, s, a)
	}
	if err != nil {
		said = notice{err.Error(), true}
	}
	s.mu.Lock()
	s.notices = append(s.notices, said)
	last := len(s.notices) - 1
	s.mu.Unlock()
	http.Redirect(w, r, s.gate.root+back+"?said="+strconv.Itoa(last), http.StatusSeeOther)
}

// askMaster asks a master. The client of a site finds one by itself, and does not follow what a worker says. Where the
// page was opened on a worker, or for one, it asks the coordinator that this worker names.
func askMaster[Asked, Answered any](
	ctx context.Context, s *Server, now seen, e api.Endpoint[Asked, Answered], asked Asked,
) (answered Answered, err error) {
	client, err := s.machine(ctx, "")
	if err != nil {
		return answered, err
	}
	defer client.Close()
	onWorker := client.Masters == nil && !now.Status.Role.IsMaster()
	if onWorker && now.Status.Coordinator != "" {
		if coordinator, err := s.reach(ctx, now.Status.Coordinator); err == nil {
			defer coordinator.Close()
			client = coordinator
		}
	}
	return api.Ask(ctx, client, e, asked)
}
