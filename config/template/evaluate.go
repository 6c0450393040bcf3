package template

import (
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
	"text/template"
	"text/template/parse"

	"github.com/Masterminds/sprig/v3"
)

// A template is a program, and its file may be untrusted. It can therefore call only the functions that are listed
// here. Every call, loop iteration and byte of output is charged against a budget that grows linearly with the
// template's length.

// Functions lists the functions that a template may call in addition to Go's logic, comparisons, len and index. Each is
// pure. Its time and memory are linear in the size of its arguments, unless it is in quadraticFunctions.
var Functions = []string{
	"add", "add1", "adler32sum", "atoi", "b32enc", "b64dec", "b64enc", "cat", "coalesce", "contains", "default", "div",
	"empty", "first", "get", "hasKey", "hasPrefix", "hasSuffix", "html", "int", "join", "js", "last", "list", "lower",
	"mod", "mul", "nospace", "print", "printf", "println", "quote", "replace", "required", "sha1sum", "sha256sum",
	"sha512sum", "slice", "splitList", "squote", "sub", "substr", "ternary", "title", "toString", "trim",
	"trimAll", "trimPrefix", "trimSuffix", "trunc", "upper", "urlquery",
}

// quadraticFunctions are the functions whose cost is the product of the sizes of two arguments.
var quadraticFunctions = []string{"join", "printf", "replace", "trimAll"}

// Limits, in bytes. The budget counts the bytes that a template reads and produces.
const (
	// MaxLength bounds a template's text: Go's parser takes quadratic time in the number of variables.
	MaxLength = 32 << 10
	// maxResult limits the size of a function's result. That also bounds the cost of Go's built-in comparisons, which
	// are not charged against the budget.
	maxResult = 16 << 10

	baseBudget    = 64 << 10
	budgetPerByte = 64
	stepCost      = 256 // of a call or an iteration, in addition to its data
)

var (
	errSyntax   = errors.New("is not a valid Go template with sprig functions")
	errTooLong  = fmt.Errorf("exceeds the template size limit of %d bytes", MaxLength)
	errBudget   = errors.New("exceeds the time or memory limit for templates")
	errIncludes = errors.New("includes another template")
)

// library has all template functions that Kairos offers, and those of Go's built-in functions that allocate memory.
var library = sync.OnceValue(func() template.FuncMap {
	all := sprig.TxtFuncMap()
	all["html"], all["js"], all["urlquery"] = template.HTMLEscaper, template.JSEscaper, template.URLQueryEscaper
	all["print"], all["println"], all["printf"] = fmt.Sprint, fmt.Sprintln, printf
	all["required"] = required
	return all
})

// required is Helm's function.
func required(_ string, v any) (any, error) {
	if v == nil || v == "" {
		return nil, ErrUnresolved
	}
	return v, nil
}

// wideVerb matches a width or precision of 100 or more, or one that an argument supplies.
var wideVerb = regexp.MustCompile(`%[^a-zA-Z%]*(\*|[1-9]\d\d)`)

func printf(format string, args ...any) (string, error) {
	if wideVerb.MatchString(format) {
		return "", errBudget
	}
	return fmt.Sprintf(format, args...), nil
}

// evaluation is one bounded run of a template.
type evaluation struct {
	budget        int
	iterationCost int
	out           strings.Builder
}

// evaluate renders a template. With stubs, sprig's other functions return "" without running; otherwise they are an
// error. A [text/template.ExecError] quotes the template.
func evaluate(text string, data map[string]any, stubs bool) (string, error) {
	if len(text) > MaxLength {
		return "", errTooLong
	}
	e := &evaluation{budget: baseBudget + budgetPerByte*len(text), iterationCost: stepCost + len(text)}
	functions := template.FuncMap{}
	if stubs {
		for name := range library() {
			functions[name] = func(...any) string { return "" }
		}
	}
	for _, name := range Functions {
		functions[name] = e.metered(name)
	}
	t, err := template.New("").Option("missingkey=error").Funcs(functions).Parse(text)
	if err != nil {
		return "", explainSyntax(err)
	}
	if len(t.Templates()) > 1 {
		return "", unknownNameError("defines templates")
	}
	if err := meterLoops(t.Root); err != nil {
		return "", err
	}
	if err := t.Execute(e, data); err != nil {
		return "", err
	}
	return e.out.String(), nil
}

var undefinedFunction = regexp.MustCompile(`function "(\w+)" not defined`)

// explainSyntax replaces a parse error, which may quote a secret.
func explainSyntax(err error) error {
	if m := undefinedFunction.FindStringSubmatch(err.Error()); m != nil && library()[m[1]] != nil {
		return fmt.Errorf("calls %s, which is not available here; docs/reference/kairos.md lists the functions", m[1])
	}
	return errSyntax
}

// iterationMark is what a loop writes at each iteration. It is recognized by its address, and is not output.
var iterationMark = []byte{0}

// meterLoops starts the body of every loop with iterationMark. It rejects the only other way to repeat something, a
// template that includes itself.
func meterLoops(list *parse.ListNode) error {
	if list == nil {
		return nil
	}
	for _, node := range list.Nodes {
		var branch *parse.BranchNode
		switch n := node.(type) {
		case *parse.TemplateNode:
			return errIncludes
		case *parse.IfNode:
			branch = &n.BranchNode
		case *parse.WithNode:
			branch = &n.BranchNode
		case *parse.RangeNode:
			branch = &n.BranchNode
			mark := &parse.TextNode{NodeType: parse.NodeText, Text: iterationMark}
			n.List.Nodes = slices.Insert(n.List.Nodes, 0, parse.Node(mark))
		default:
			continue
		}
		for _, body := range []*parse.ListNode{branch.List, branch.ElseList} {
			if err := meterLoops(body); err != nil {
				return err
			}
		}
	}
	return nil
}

// Write collects the output, and charges for it and for iterations.
func (e *evaluation) Write(p []byte) (int, error) {
	cost, output := len(p), p
	if isMark := len(p) == 1 && &p[0] == &iterationMark[0]; isMark {
		cost, output = e.iterationCost, nil
	}
	if e.budget -= cost; e.budget < 0 {
		return 0, errBudget
	}
	e.out.Write(output)
	return len(p), nil
}

// metered returns a function of the library that is charged for its arguments before it runs. It panics when the budget
// is spent, which text/template turns into an error.
func (e *evaluation) metered(name string) any {
	function := reflect.ValueOf(library()[name])
	charge := func(cost int) {
		if e.budget -= cost; e.budget < 0 {
			panic(errBudget)
		}
	}
	return reflect.MakeFunc(function.Type(), func(args []reflect.Value) []reflect.Value {
		if function.Type().IsVariadic() {
			args = flatten(args)
		}
		charge(stepCost)
		largest, second := 0, 0
		for _, arg := range args {
			size := sizeOf(arg)
			charge(size)
			largest, second = max(largest, size), max(second, min(largest, size))
		}
		if slices.Contains(quadraticFunctions, name) {
			charge(largest * second)
		}
		results := function.Call(args)
		size := sizeOf(results[0])
		if size > maxResult {
			panic(errBudget)
		}
		charge(size)
		return results
	}).Interface()
}

// flatten replaces the last argument, a slice, with its elements.
func flatten(args []reflect.Value) []reflect.Value {
	last := len(args) - 1
	all := slices.Clone(args[:last])
	for i := range args[last].Len() {
		all = append(all, args[last].Index(i))
	}
	return all
}

// sizeOf returns the length of a value's text, and at least 1.
func sizeOf(v reflect.Value) int { return max(len(fmt.Sprint(v.Interface())), 1) }
