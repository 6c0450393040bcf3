package admin

import (
	"context"
	"maps"
	"net/http"
	"slices"
	"time"
)

// The statuses of a condition.
const (
	statusTrue    = "True"
	statusFalse   = "False"
	statusUnknown = "Unknown"
)

// conditions are those of a Node or a Pod. They keep all their fields, because a merge patch replaces the whole list.
type conditions []map[string]any

// ready returns a field of the Ready condition, or "" if there is none.
func (all conditions) ready(field string) string {
	for _, c := range all {
		if c["type"] == "Ready" {
			value, _ := c[field].(string)
			return value
		}
	}
	return ""
}

// readyChangedAt returns the last transition of the Ready condition, or the zero time if that is unknown.
func (all conditions) readyChangedAt() time.Time {
	at, _ := time.Parse(time.RFC3339, all.ready("lastTransitionTime"))
	return at
}

// withReady returns a copy in which the Ready condition has changed.
func (all conditions) withReady(status, reason, message string) conditions {
	changed := slices.Clone(all)
	for i, c := range all {
		if c["type"] == "Ready" {
			changed[i] = maps.Clone(c)
			maps.Copy(changed[i], map[string]any{
				"status": status, "reason": reason, "message": message,
				"lastTransitionTime": time.Now().UTC().Format(time.RFC3339),
			})
		}
	}
	return changed
}

// setConditions replaces the conditions of the object at path. It fails if the object has changed since version.
func (c apiClient) setConditions(ctx context.Context, path, version string, all conditions) error {
	return c.sendJSON(ctx, http.MethodPatch, path+"/status", map[string]any{
		"metadata": map[string]any{"resourceVersion": version}, "status": map[string]any{"conditions": all},
	})
}
