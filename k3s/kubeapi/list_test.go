package kubeapi_test

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/muster-edge/muster/k3s/kubeapi"
)

type named struct {
	Metadata struct {
		Name              string
		CreationTimestamp metav1.Time
	}
}

// servePages serves count objects, named by their index, in pages of the requested size. fields is added to each.
func servePages(count int, fields string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		first, _ := strconv.Atoi(r.FormValue("continue"))
		limit, _ := strconv.Atoi(r.FormValue("limit"))
		end := min(first+limit, count)
		next := ""
		if end < count {
			next = strconv.Itoa(end)
		}
		fmt.Fprint(w, `{"apiVersion":"v1","items":[`) // custom resources have their keys in this order
		for i := first; i < end; i++ {
			if i > first {
				fmt.Fprint(w, ",")
			}
			fmt.Fprintf(w, `{"metadata":{"name":"%d"},%s}`, i, fields)
		}
		fmt.Fprintf(w, `],"kind":"List","metadata":{"continue":%q}}`, next)
	}
}

func listNames(t testing.TB, c *kubeapi.Client) (names []string, err error) {
	t.Helper()
	err = kubeapi.Each(t.Context(), c, "/pods", "", kubeapi.WholeObjects, func(o named) {
		names = append(names, o.Metadata.Name)
	})
	return names, err
}

func TestList_ReadsEveryPageWithItsSelectors(t *testing.T) {
	var pages atomic.Int32
	c, _ := open(t, func(w http.ResponseWriter, r *http.Request) {
		pages.Add(1)
		assert.Equal(t, "app=a", r.FormValue("labelSelector"))
		assert.Equal(t, "spec.nodeName=n1", r.FormValue("fieldSelector"))
		assert.Equal(t, kubeapi.OnlyMetadata, r.Header.Get("Accept"))
		servePages(250, `"spec":{}`)(w, r)
	})
	all, err := kubeapi.List[named](t.Context(), c, "/pods?fieldSelector=spec.nodeName%3Dn1", "app=a", kubeapi.OnlyMetadata)
	require.NoError(t, err)
	require.Len(t, all, 250)
	for i, o := range all {
		require.Equal(t, strconv.Itoa(i), o.Metadata.Name)
	}
	require.EqualValues(t, 3, pages.Load())
}

func TestEach_LimitsTheObjectAndNotThePage(t *testing.T) {
	c, _ := open(t, servePages(2, `"a":"`+strings.Repeat("x", kubeapi.MaxObjectSize-100)+`"`))
	names, err := listNames(t, c)
	require.NoError(t, err)
	require.Equal(t, []string{"0", "1"}, names)

	c, _ = open(t, servePages(1, `"a":"`+strings.Repeat("x", kubeapi.MaxObjectSize)+`"`))
	_, err = listNames(t, c)
	require.ErrorIs(t, err, kubeapi.ErrTooLarge)
}

func TestEach_DecodesOrReportsAnError(t *testing.T) {
	const a, b = `{"metadata":{"name":"a"}}`, `{"metadata":{"name":"b"}}`
	const late = `{"metadata":{"creationTimestamp":"10000-01-01T01:00:00Z","name":"late"}}`
	for name, tc := range map[string]struct {
		body    string
		want    []string
		wantErr string
	}{
		"empty":              {body: `{"items":[]}`},
		"null":               {body: `{"items":null}`},
		"times out of range": {body: `{"items": [` + late + " ,\n" + a + `,` + late + `]}`, want: []string{"late", "a", "late"}},
		"wrong type": {
			body: `{"items":[` + a + `,{"metadata":{"namespace":"n","name":"c","creationTimestamp":1}},` + b + `]}`,
			want: []string{"a"}, wantErr: `read /pods: object "n/c": `,
		},
		"no body":            {wantErr: "EOF"},
		"cut within an item": {body: `{"items":[` + a + `,{"meta`, want: []string{"a"}, wantErr: "EOF"},
		"cut after an item":  {body: `{"items":[` + a, want: []string{"a"}, wantErr: "EOF"},
		"cut after the list": {body: `{"items":[` + a + `]`, want: []string{"a"}, wantErr: "EOF"},
		"an array":           {body: `[` + a + `]`, wantErr: "not a list"},
		"items of a number":  {body: `{"items":1}`, wantErr: "not a list"},
		"HTML":               {body: `<html>`, wantErr: "invalid character"},
	} {
		t.Run(name, func(t *testing.T) {
			c, _ := open(t, func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, tc.body) })
			names, err := listNames(t, c)
			require.Equal(t, tc.want, names)
			if tc.wantErr == "" {
				require.NoError(t, err)
			} else {
				require.ErrorContains(t, err, tc.wantErr)
			}
		})
	}
}

func TestList_ReturnsNothingIfALaterPageFails(t *testing.T) {
	c, _ := open(t, func(w http.ResponseWriter, r *http.Request) {
		if r.FormValue("continue") != "" {
			http.Error(w, "expired", http.StatusGone)
			return
		}
		servePages(101, `"spec":{}`)(w, r)
	})
	all, err := kubeapi.List[named](t.Context(), c, "/pods", "", kubeapi.WholeObjects)
	require.True(t, kubeapi.IsStatus(err, http.StatusGone))
	require.Empty(t, all)
}

func FuzzEach_AcceptsOnlyCompleteLists(f *testing.F) {
	f.Add(`{"kind":"List","metadata":{},"items":[{"metadata":{"creationTimestamp":"-1-01-01T01:00:00Z"}}, {}]}`)
	f.Add(`{"items":[{},`)
	var body atomic.Value
	c, _ := open(f, func(w http.ResponseWriter, r *http.Request) {
		if r.FormValue("continue") != "" {
			fmt.Fprint(w, `{}`)
			return
		}
		fmt.Fprint(w, body.Load())
	})
	f.Fuzz(func(t *testing.T, text string) {
		body.Store(text)
		if _, err := listNames(t, c); err == nil {
			require.NoError(t, json.NewDecoder(strings.NewReader(text)).Decode(new(json.RawMessage)))
		}
	})
}

// The time includes the server's.
func BenchmarkEach_2000PodsOf20kB(b *testing.B) {
	const variable = `{"name":"A_VARIABLE","value":"some value"},`
	c, _ := open(b, servePages(2000, `"spec":{"env":[`+strings.Repeat(variable, 20_000/len(variable))+`{}]}`))
	b.ReportAllocs()
	for b.Loop() {
		names, err := listNames(b, c)
		require.NoError(b, err)
		require.Len(b, names, 2000)
	}
}

func TestList_HoldsAtMost64MiB(t *testing.T) {
	c, _ := open(t, servePages(65, `"spec":"`+strings.Repeat("a", 1<<20)+`"`))
	_, err := kubeapi.List[json.RawMessage](t.Context(), c, "/pods", "", kubeapi.WholeObjects)
	require.ErrorContains(t, err, "exceed 64 MiB")
}
