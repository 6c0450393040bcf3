package webui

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

// action is an operation on the site. The UI previews its effects, and then a form confirms it.
type action struct {
	// preview describes the effects. It is nil if the action needs no confirmation.
	preview func(context.Context, *Server, actionRequest) (preview, error)
	// run performs the action and returns a one-sentence result.
	run func(context.Context, *Server, actionRequest) (string, error)
	// returnPath is the page to show afterwards. If empty, it is the machine's page.
	returnPath string
}

var actions = map[string]action{
	"reboot":      {previewReboot, reboot, ""},
	"replace":     {previewMemberChange(roles.RequestReplace), changeMember(roles.RequestReplace), ""},
	"remove":      {previewMemberChange(roles.RequestRemove), changeMember(roles.RequestRemove), "nodes"},
	"start":       {previewStartRollout, startRollout, "image"},
	"undo":        {previewUndoRollout, changeRollout(api.RolloutUndo), "image"},
	"pause":       {nil, changeRollout(api.RolloutPause), "image"},
	"resume":      {nil, changeRollout(api.RolloutResume), "image"},
	"revert":      {previewUndoConfig, undoConfig, "configuration"},
	"rotate":      {previewRotateToken, rotateToken, "token"},
	"remove-user": {previewRemoveUser, removeUser, "access"},
}

// actionRequest is a user's request for an action.
type actionRequest struct {
	siteState
	Machine machine // the target, if the action has one
	Form    url.Values
}

// isCancel reports whether the user is cancelling an earlier request.
func (a actionRequest) isCancel() bool { return a.Form.Has("cancel") }

// preview describes the effects of an action.
type preview struct {
	Title   string
	Effects []string // one sentence each
	// Volumes are those that the action gives up. The user must tick each.
	Volumes []string
	// Diff is a unified diff of the change. ExpectedID identifies the revision that it replaces.
	Diff, ExpectedID string
	// ConfirmLabel and CancelLabel are the button labels; an empty label omits the button. BackURL leaves the preview.
	ConfirmLabel, CancelLabel, BackURL string
}

// parseRequest parses the form, and also returns the path of the page to return to.
func (act action) parseRequest(ctx context.Context, s *Server, r *http.Request, v view) (a actionRequest, back string, err error) {
	if err := r.ParseForm(); err != nil {
		return a, ".", err
	}
	if v.siteState, err = s.trustedState(ctx, v.siteState); err != nil {
		return a, ".", err
	}
	a = actionRequest{siteState: v.siteState, Form: r.Form}
	if name := r.Form.Get("node"); name != "" || act.returnPath == "" {
		if a.Machine, err = v.findMachine(name); err != nil {
			return a, "nodes", err
		}
	}
	return a, cmp.Or(act.returnPath, "nodes/"+url.PathEscape(a.Machine.Name())), nil
}

// handlePreview shows the effects of an action.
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
		p = preview{Title: "Action not available"}
		v.Notice = notice{err.Error(), true}
	}
	p.BackURL = back
	v.Title, v.Body, v.NoRefresh = p.Title, p, true
	render(w, "preview", v)
}

// actionTimeout is how long the site may take to commit an action.
const actionTimeout = 30 * time.Second

// handleAction performs an action and redirects to a page that is safe to reload.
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
	http.Redirect(w, r, s.root+back+"?notice="+strconv.Itoa(last), http.StatusSeeOther)
}

// callMaster calls an endpoint on a master. A site-wide client finds a master itself, without trusting a worker. If the
// UI runs on a worker or targets one, callMaster uses the coordinator that this worker reports.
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
