package webui

import (
	"context"
	"net/http"
	"strings"

	"github.com/muster-edge/muster/api"
)

// handleConfigText shows the site's file to an admin.
func (s *Server) handleConfigText(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), requestTimeout)
	defer cancel()
	v := s.view(r, "Configuration file")
	resp, err := callMaster(ctx, s, v.siteState, api.GetConfigText, nil)
	if err != nil {
		v.Notice = notice{Text: err.Error(), Failed: true}
	}
	v.Body, v.NoRefresh = resp.Text, true
	render(w, "text", v)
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
