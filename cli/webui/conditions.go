package webui

import (
	"slices"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
)

// mergeConditions returns the conditions of several nodes, most severe first. Each one names its node unless it is
// site-wide. If two nodes report the same kind about the same node, the first one's reports are kept.
func mergeConditions(statuses ...api.Status) condition.Reports {
	var all condition.Reports
	for _, status := range statuses {
		earlier := all
		for _, r := range status.Conditions {
			if r.Node == "" && !r.Code.IsSiteWide() {
				r.Node, r.Hostname = status.ID, status.Hostname
			}
			isSame := func(other condition.Report) bool { return other.Kind() == r.Kind() && other.Node == r.Node }
			if !slices.ContainsFunc(earlier, isSame) {
				all = append(all, r)
			}
		}
	}
	return all.BySeverity()
}

// RowConditions returns the condition that explains the machine's state, if there is one.
func (m machine) RowConditions() condition.Reports {
	if m.Condition.IsZero() {
		return nil
	}
	return condition.Reports{m.Condition}
}

// conditions returns the conditions that the machine reports in own, and those that the site reports about the machine.
func (m machine) conditions(own, site api.Status) condition.Reports {
	site.Conditions = slices.DeleteFunc(slices.Clone(site.Conditions), func(r condition.Report) bool {
		return r.Node != m.ID
	})
	row := api.Status{ID: m.ID, Hostname: m.Name()}
	if !m.IsOffline() {
		row.Conditions = m.RowConditions()
	}
	return mergeConditions(own, site, row)
}

// conditionView is a condition as the templates "conditions" and "cell-conditions" show it.
type conditionView struct {
	condition.Report
	Badge                              badge
	Subject, MessageSpans, RemedySpans []span
	Consequences                       []conditionView
}

var severityTones = map[condition.Severity]tone{
	condition.Error: toneBad, condition.Pending: toneBusy, condition.Warning: toneBusy,
}

// TagConditions returns the condition, if any, that blocks the rollout of the followed image tag.
func (s siteState) TagConditions() condition.Reports {
	if tag := s.Rollout.Followed; tag != nil && !tag.Reason.IsZero() {
		return condition.Reports{tag.Reason}
	}
	return nil
}

// ConditionViews prepares reports for the templates.
func (s siteState) ConditionViews(reports condition.Reports) []conditionView {
	var all []conditionView
	for _, r := range reports {
		all = append(all, conditionView{
			Report: r, Badge: badge{string(r.Severity), severityTones[r.Severity]},
			Subject: s.Spans(r.Hostname), MessageSpans: s.Spans(r.Message), RemedySpans: s.Spans(r.Remedy.Text),
		})
	}
	return all
}
