package provider

import (
	"encoding/json"
	"path"
	"slices"
	"strings"
	"testing"
)

func TestMergeDriftReportsOnlyRealChanges(t *testing.T) {
	decode := func(text string) (value any) {
		if err := json.Unmarshal([]byte(text), &value); err != nil {
			t.Fatal(err)
		}
		return value
	}
	const declared, stored = `{"off":false,"timing":{"every":"720h"}}`, `{"timing":{"every":"30d","phase":"1h"}}`
	for current, expected := range map[string]string{
		stored:                                   declared,
		`{"timing":{"every":"7d","phase":"1h"}}`: `{"off":false,"timing":{"every":"7d"}}`,
		`{"timing":{"every":"30d","phase":"2h"}}`: `{"off":false,"timing":{"every":"720h","phase":"2h"}}`,
		`{"timing":{"cron":"@daily"}}`:            `{"off":false,"timing":{"cron":"@daily"}}`,
		`{"off":true}`:                            `{"off":true}`,
	} {
		if merged := encodeJSON(mergeDrift(decode(declared), decode(stored), decode(current))); string(merged) != expected {
			t.Errorf("%s: got %s, expected %s", current, merged, expected)
		}
	}
}

func TestResponseOfAnotherTypeIsAnError(t *testing.T) {
	for _, fields := range []object{{"name": []any{"a"}}, {"name": object{"a": "b"}}, {"labels": "a"}} {
		if _, err := loadKinds()[0].root.membersFromJSON(fields); err == nil {
			t.Errorf("%v was accepted", fields)
		}
	}
}

// A secret anywhere else would be stored in the state.
func TestEverySecretIsATopLevelWriteOnlyArgument(t *testing.T) {
	var document jsonSchema
	if err := json.Unmarshal(resourceSchema, &document); err != nil {
		t.Fatal(err)
	}
	for name, definition := range document.Definitions {
		isKind := slices.Contains(document.Properties["kind"].Enum, strings.TrimSuffix(name, "Spec"))
		for key, property := range definition.Properties {
			isSecret := strings.Contains(string(encodeJSON(property)), "/SecretRef")
			if isSecret && (!isKind || !property.WriteOnly || property.Items != nil) {
				t.Errorf("%s is a secret that the provider cannot keep out of the state", path.Join(name, key))
			}
		}
	}
}
