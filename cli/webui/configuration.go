package webui

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strconv"
	"strings"

	"github.com/muster-edge/muster/api"
)

// draft is an edited configuration that has not been applied. It is kept so that the user's edits survive a rejection.
type draft struct {
	Text, Canary string
	// BaseID is the ID of the revision that the edit started from, or "" if there was none.
	BaseID string
}

// handleEditor shows the configuration editor to an admin.
func (s *Server) handleEditor(w http.ResponseWriter, r *http.Request) {
	v := s.view(r, "Edit configuration")
	v.NoRefresh = true
	d, err := s.draft(r.FormValue("draft"))
	if err != nil {
		ctx, cancel := context.WithTimeout(r.Context(), requestTimeout)
		defer cancel()
		var resp api.ConfigurationText
		resp, err = callMaster(ctx, s, v.siteState, api.GetConfigText, nil)
		d = draft{Text: resp.Text, BaseID: resp.ID}
	}
	if v.Body = d; err != nil {
		v.Body, v.Notice = nil, notice{Text: err.Error(), Failed: true}
	}
	render(w, "editor", v)
}

// handleSaveDraft saves the draft and redirects to its preview.
func (s *Server) handleSaveDraft(w http.ResponseWriter, r *http.Request) {
	r.Body = http.MaxBytesReader(w, r.Body, 4*api.MaxRequestSize) // form encoding can triple the size
	d, err := readDraft(r)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	s.mu.Lock()
	s.drafts = append(s.drafts, d)
	last := len(s.drafts) - 1
	s.mu.Unlock()
	http.Redirect(w, r, s.root+"do/configure?draft="+strconv.Itoa(last), http.StatusSeeOther)
}

func readDraft(r *http.Request) (draft, error) {
	if err := r.ParseMultipartForm(api.MaxRequestSize); err != nil {
		return draft{}, err
	}
	d := draft{
		Text:   strings.ReplaceAll(r.FormValue("text"), "\r\n", "\n"), // browsers send CRLF
		Canary: r.FormValue("canary"), BaseID: r.FormValue("base"),
	}
	file, header, err := r.FormFile("file")
	if errors.Is(err, http.ErrMissingFile) || (err == nil && header.Filename == "") {
		return d, nil
	}
	if err != nil {
		return draft{}, err
	}
	defer file.Close()
	text, err := io.ReadAll(file)
	d.Text = string(text)
	return d, err
}

var errNoDraft = errors.New("this draft no longer exists; edit the configuration again")

func (s *Server) draft(number string) (draft, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n, err := strconv.Atoi(number)
	if err != nil || n < 0 || n >= len(s.drafts) {
		return draft{}, errNoDraft
	}
	return s.drafts[n], nil
}

// diffLine is one line of a diff.
type diffLine struct {
	Text string
	Tone tone
}

// DiffLines returns the lines of a diff with their colours. The leading sign conveys the same information.
func (v view) DiffLines(diff string) (all []diffLine) {
	for text := range strings.SplitSeq(strings.TrimRight(diff, "\n"), "\n") {
		l := diffLine{Text: text}
		switch {
		case strings.HasPrefix(text, "---"), strings.HasPrefix(text, "+++"):
			continue // omit the file headers
		case strings.HasPrefix(text, "+"):
			l.Tone = toneGood
		case strings.HasPrefix(text, "-"):
			l.Tone = toneBad
		}
		all = append(all, l)
	}
	return all
}

// AppliedCount returns the number of machines that have applied the site's configuration.
func (v view) AppliedCount() (n int) {
	for _, m := range v.Config.Machines {
		if m.Step == api.ConfigurationApplied {
			n++
		}
	}
	return n
}

// ConfigStepTone returns the colour of a configuration step.
func (v view) ConfigStepTone(step api.ConfigurationStep) tone {
	switch step {
	case api.ConfigurationApplied:
		return toneGood
	case api.ConfigurationRejected, api.ConfigurationOffline, api.ConfigurationPartial:
		return toneBad
	}
	return toneBusy
}
