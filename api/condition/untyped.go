package condition

// Untyped carries a message of code that does not return conditions yet.
var Untyped = define(Definition{Code: "Untyped", Severity: Pending, Message: "{text}"})

// FromText converts messages of code that does not return conditions yet.
func FromText(texts ...string) (list List) {
	for _, text := range texts {
		if text != "" {
			list = append(list, Untyped.New("text", text))
		}
	}
	return list
}
