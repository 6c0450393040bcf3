package ui

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strconv"
	"strings"

	"github.com/muster-edge/muster/api"
)

// draft is a configuration that somebody has written here and not given to the site yet. It is kept so that nobody writes
// it twice, whatever the site says to it.
type draft struct {
	Text, Signature, WorkerSignature, First string
	// Over is the ID of the site's revision that somebody had before them when they began, "" for none.
	Over string
}

// text is where an admin reads the site's configuration, and writes another one.
func (s *Server) text(w http.ResponseWriter, r *http.Request) {
	v := s.view(r, "Change the configuration")
	v.Still = true
	written, err := s.draft(r.FormValue("draft"))
	if err != nil {
		ctx, cancel := context.WithTimeout(r.Context(), askTimeout)
		defer cancel()
		var said api.ConfigurationText
		said, err = askMaster(ctx, s, v.seen, api.GetConfigText, nil)
		written = draft{Text: said.Text, Over: said.ID}
	}
	if v.Body = written; err != nil {
		v.Body, v.Notice = nil, notice{Text: err.Error(), Failed: true}
	}
	show(w, "text", v)
}

// write keeps what somebody wrote, and leads to what would come of it.
func (s *Server) write(w http.ResponseWriter, r *http.Request) {
	r.Body = http.MaxBytesReader(w, r.Body, 4*api.MaxRequest) // a form may write each letter as three
	written, err := readDraft(r)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	s.mu.Lock()
	s.drafts = append(s.drafts, written)
	last := len(s.drafts) - 1
	s.mu.Unlock()
	http.Redirect(w, r, s.gate.root+"do/configure?draft="+strconv.Itoa(last), http.StatusSeeOther)
}

func readDraft(r *http.Request) (draft, error) {
	if err := r.ParseMultipartForm(api.MaxRequest); err != nil {
		return draft{}, err
	}
	written := draft{
		Text:      strings.ReplaceAll(r.FormValue("text"), "\r\n", "\n"), // as all browsers send lines
		Signature: strings.TrimSpace(r.FormValue("signature")), First: r.FormValue("first"), Over: r.FormValue("over"),
		WorkerSignature: strings.TrimSpace(r.FormValue("worker-signature")),
	}
	file, header, err := r.FormFile("file")
	if errors.Is(err, http.ErrMissingFile) || err == nil && header.Filename == "" {
		return written, nil
	}
	if err != nil {
		return draft{}, err
	}
	defer file.Close()
	text, err := io.ReadAll(file)
	written.Text = string(text)
	return written, err
}

var errNoDraft = errors.New("this page does not know that text any more: write it again")

func (s *Server) draft(number string) (draft, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n, err := strconv.Atoi(number)
	if err != nil || n < 0 || n >= len(s.drafts) {
		return draft{}, errNoDraft
	}
	return s.drafts[n], nil
}

// line is one of a difference.
type line struct {
	Text string
	Tone tone
}

// Lines are those of a difference, with colours. The sign in front of a line says the same.
func (v view) Lines(difference string) (all []line) {
	for text := range strings.SplitSeq(strings.TrimRight(difference, "\n"), "\n") {
		l := line{Text: text}
		switch {
		case strings.HasPrefix(text, "---"), strings.HasPrefix(text, "+++"):
			continue // a person sees which is which
		case strings.HasPrefix(text, "+"):
			l.Tone = good
		case strings.HasPrefix(text, "-"):
			l.Tone = bad
		}
		all = append(all, l)
	}
	return all
}

// Taken counts the machines that have the site's configuration.
func (v view) Taken() (n int) {
	for _, m := range v.Given.Machines {
		if m.Step == api.ConfigurationTaken {
			n++
		}
	}
	return n
}

// StepTone is the colour of a machine's step to a configuration.
func (v view) StepTone(step api.ConfigurationStep) tone {
	switch step {
	case api.ConfigurationTaken:
		return good
	case api.ConfigurationRefused, api.ConfigurationOff:
		return bad
	}
	return busy
}

// StepWord is how people call it.
func (v view) StepWord(step api.ConfigurationStep) string {
	if step == api.ConfigurationOwn {
		return "has its own"
	}
	return string(step)
}
