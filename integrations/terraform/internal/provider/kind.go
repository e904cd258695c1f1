package provider

import (
	"cmp"
	_ "embed"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
)

// resourceSchema is the output of `revolve schema`. generate.sh updates it.
//
//go:embed schema.gen.json
var resourceSchema []byte

// kindTraits holds what the JSON Schema does not say about a kind.
type kindTraits struct {
	// noun and collection are the kind's names in error codes and paths, if they are irregular.
	noun, collection string
	// replacedBy is an argument that Revolve cannot change in place.
	replacedBy string
	// required lists arguments that the model requires, although the parser does not.
	required []string
	// keptIfOmitted is the JSON key of a field that keeps its value in Revolve if it is not declared.
	keptIfOmitted string
	// isContextual means that the validity of an argument can depend on other resources.
	isContextual bool
}

var traits = map[string]kindTraits{
	"Identity":      {collection: "identities", required: []string{"owner", "purpose", "workload", "environment"}, keptIfOmitted: "reviewBy"},
	"Target":        {replacedBy: "kind", keptIfOmitted: "teams"},
	"Store":         {replacedBy: "kind", keptIfOmitted: "teams"},
	"Notification":  {replacedBy: "kind"},
	"Schedule":      {replacedBy: "credential"},
	"Credential":    {isContextual: true},
	"Consumer":      {isContextual: true, keptIfOmitted: "otherOwners"},
	"LeaseTemplate": {noun: "template", isContextual: true},
	"Policy":        {collection: "policies"},
	"SignIn":        {collection: "sign-ins", keptIfOmitted: "limits"},
}

// kind is a kind of resource, such as Credential.
type kind struct {
	kindTraits
	name string
	// root has the fields of `spec`, and also `name` and `labels`.
	root *field
}

func loadKinds() []*kind {
	var document jsonSchema
	if err := json.Unmarshal(resourceSchema, &document); err != nil {
		panic(fmt.Sprintf("the embedded schema is not valid: %v", err))
	}
	var kinds []*kind
	for _, name := range document.Properties["kind"].Enum {
		k := &kind{kindTraits: traits[name], name: name, root: document.parseField(document.Definitions[name+"Spec"])}
		k.noun = cmp.Or(k.noun, snakeCase(name))
		k.collection = cmp.Or(k.collection, k.noun+"s")
		metadata := document.parseField(document.Properties["metadata"])
		k.root.fields["name"], k.root.fields["labels"] = metadata.fields["name"], metadata.fields["labels"]
		for _, argument := range k.required {
			k.root.fields[argument].isRequired = true
		}
		kinds = append(kinds, k)
	}
	return kinds
}

func (k *kind) label(name string) string {
	return fmt.Sprintf("%s %q", strings.ReplaceAll(snakeCase(k.name), "_", " "), name)
}

// updatableSecrets lists the write-only arguments that Revolve also accepts after the resource was created.
func (k *kind) updatableSecrets() []string {
	var arguments []string
	for argument, f := range k.root.fields {
		if f.isWriteOnly && f.key != "adoptPassword" {
			arguments = append(arguments, argument)
		}
	}
	slices.Sort(arguments)
	return arguments
}
