package api

import (
	"cmp"
	"reflect"

	"github.com/muster-edge/muster/api/condition"
)

// adaptRemedies rewrites every remedy in the response that resp points to, so that its commands work for the client's
// user. Only the client can do that: a site does not know the name under which a user has saved it.
func (c *Client) adaptRemedies(resp any) {
	reader := condition.Reader{Site: c.Site}
	if s, ok := resp.(*Status); ok {
		reader.Node = s.Hostname
	}
	if reader != (condition.Reader{}) {
		adaptRemediesIn(reflect.ValueOf(resp), reader, "")
	}
}

// adaptRemediesIn walks v. A report that names no node is about the closest enclosing struct that has a Hostname.
func adaptRemediesIn(v reflect.Value, reader condition.Reader, hostname string) {
	v = reflect.Indirect(v)
	switch {
	case !v.CanSet(): // nil or unexported
	case v.Kind() == reflect.Slice && v.Type().Elem().Kind() == reflect.Struct:
		for i := range v.Len() {
			adaptRemediesIn(v.Index(i), reader, hostname)
		}
	case v.Kind() == reflect.Struct:
		if name := v.FieldByName("Hostname"); name.Kind() == reflect.String {
			hostname = cmp.Or(name.String(), hostname)
		}
		if r, ok := v.Addr().Interface().(*condition.Report); ok {
			r.Remedy = reader.Remedy(r.Remedy, hostname)
			return
		}
		for _, field := range v.Fields() {
			adaptRemediesIn(field, reader, hostname)
		}
	}
}
