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

// action is something that people do to a site here. What it comes to is said first, and a form then asks for it.
type action struct {
	// preview says what it comes to; nil where that goes without saying.
	preview func(context.Context, *Server, actionRequest) (preview, error)
	// run returns what came of it, in a sentence.
	run func(context.Context, *Server, actionRequest) (string, error)
	// returnPath is the page that shows it afterwards; "" is that of the machine.
	returnPath string
}

var actions = map[string]action{
	"restart":   {previewReboot, reboot, ""},
	"replace":   {previewMemberChange(roles.RequestReplace), changeMember(roles.RequestReplace), ""},
	"remove":    {previewMemberChange(roles.RequestRemove), changeMember(roles.RequestRemove), "machines"},
	"start":     {previewStartRollout, startRollout, "image"},
	"stop":      {previewStopRollout, changeRollout(api.RolloutStop), "image"},
	"undo":      {previewUndoRollout, changeRollout(api.RolloutUndo), "image"},
	"pause":     {nil, changeRollout(api.RolloutPause), "image"},
	"resume":    {nil, changeRollout(api.RolloutResume), "image"},
	"configure": {previewApplyConfig, applyConfig, "configuration"},
	"revert":    {previewUndoConfig, undoConfig, "configuration"},
	"follow":    {nil, resumeConfig, "configuration"},
	"rotate":    {previewRotateToken, rotateToken, "token"},
	"dismiss":   {previewRemoveUser, removeUser, "access"},
}

// actionRequest is what somebody wants done.
type actionRequest struct {
	siteState
	Machine machine // that it is about, if it is about one
	Form    url.Values
}

// isCancel tells whether a deed is not to be done after all.
func (a actionRequest) isCancel() bool { return a.Form.Has("cancel") }

// preview says what a deed comes to.
type preview struct {
	Title   string
	Effects []string // a sentence each
	// Diff is a text before and after, as `diff -u` shows it, and ExpectedID what the new one takes the place of.
	Diff, ExpectedID string
	// ConfirmLabel and CancelLabel are what the buttons say; "" leaves one out. Back is where the way out leads, and
	// EditURL where somebody can mend what they wrote.
	ConfirmLabel, CancelLabel, BackURL, EditURL string
}

// parseRequest takes down what somebody wants done.
func (act action) parseRequest(ctx context.Context, s *Server, r *http.Request, v view) (a actionRequest, back string, err error) {
	if err := r.ParseForm(); err != nil {
		return a, ".", err
	}
	if v.siteState, err = s.trustedState(ctx, v.siteState); err != nil {
		return a, ".", err
	}
	a = actionRequest{siteState: v.siteState, Form: r.Form}
	if name := r.Form.Get("machine"); name != "" || act.returnPath == "" {
		if a.Machine, err = v.findMachine(name); err != nil {
			return a, "machines", err
		}
	}
	return a, cmp.Or(act.returnPath, "machines/"+url.PathEscape(a.Machine.Name())), nil
}

// handlePreview shows what a deed comes to.
func (s *Server) handlePreview(w http.ResponseWriter, r *http.Request) {
	act := actions[r.PathValue("action")]
	if act.preview == nil {
		http.NotFound(w, r)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), requestTimeout)
	defer cancel()
	v := s.view(r, "")
	var p preview
	a, back, err := act.parseRequest(ctx, s, r, v)
	if err == nil {
		p, err = act.preview(ctx, s, a)
	}
	if err != nil {
		p = preview{Title: "This cannot be done now", EditURL: p.EditURL}
		v.Notice = notice{err.Error(), true}
	}
	p.BackURL = back
	v.Title, v.Body, v.NoRefresh = p.Title, p, true
	render(w, "preview", v)
}

// actionTimeout is for how long a site may take to decide something.
const actionTimeout = 30 * time.Second

// handleAction does what a form asks for, and sends the browser to a page that can be loaded again.
func (s *Server) handleAction(w http.ResponseWriter, r *http.Request) {
	act := actions[r.PathValue("action")]
	if act.run == nil {
		http.NotFound(w, r)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), actionTimeout)
	defer cancel()
	var result notice
	a, back, err := act.parseRequest(ctx, s, r, s.view(r, ""))
	if err == nil {
		result.Text, err = act.run(ctx, s, a)
	}
	if err != nil {
		result = notice{err.Error(), true}
	}
	s.mu.Lock()
	s.notices = append(s.notices, result)
	last := len(s.notices) - 1
	s.mu.Unlock()
	http.Redirect(w, r, s.auth.root+back+"?said="+strconv.Itoa(last), http.StatusSeeOther)
}

// callMaster asks a master. The client of a site finds one by itself, and does not follow what a worker says. Where the
// page was opened on a worker, or for one, it asks the coordinator that this worker names.
func callMaster[Req, Resp any](
	ctx context.Context, s *Server, site siteState, e api.Endpoint[Req, Resp], a Req,
) (resp Resp, err error) {
	client, err := s.newClient(ctx, "")
	if err != nil {
		return resp, err
	}
	defer client.Close()
	onWorker := client.Masters == nil && !site.Status.Role.IsMaster()
	if onWorker && site.Status.Coordinator != "" {
		if coordinator, err := s.nodeClient(ctx, site.Status.Coordinator); err == nil {
			defer coordinator.Close()
			client = coordinator
		}
	}
	return api.Call(ctx, client, e, a)
}
