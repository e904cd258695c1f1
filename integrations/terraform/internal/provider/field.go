package provider

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/hashicorp/terraform-plugin-framework-validators/stringvalidator"
	"github.com/hashicorp/terraform-plugin-framework/attr"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"github.com/hashicorp/terraform-plugin-framework/schema/validator"
	"github.com/hashicorp/terraform-plugin-framework/types"
)

var (
	upperCaseLetter = regexp.MustCompile(`\B[A-Z]`)
	camelCaseWord   = regexp.MustCompile(`\b[a-z]+([A-Z][a-z]+)+\b`)
)

// jsonSchema is the part of JSON Schema that `revolve schema` uses.
type jsonSchema struct {
	Ref                     string `json:"$ref"`
	Type                    any
	Description             string
	Enum, Required          []string
	Properties, Definitions map[string]*jsonSchema
	AdditionalProperties    *jsonSchema
	Items                   *jsonSchema
	AnyOf, AllOf            []*jsonSchema
	Deprecated, WriteOnly   bool
}

// UnmarshalJSON also accepts the schema `false`.
func (s *jsonSchema) UnmarshalJSON(data []byte) error {
	if string(data) == "false" {
		return nil
	}
	type plain jsonSchema
	return json.Unmarshal(data, (*plain)(s))
}

// field describes a value in both of its forms, JSON and Terraform.
type field struct {
	// key is the name in JSON.
	key                     string
	description             string
	isRequired, isWriteOnly bool
	valueType               attr.Type
	validators              []validator.String
	// fields holds the fields of an object by their names in Terraform.
	fields map[string]*field
	// element describes the elements of a list or a map.
	element *field
}

// parseField converts a node of the schema s. It panics on a construct that it does not support, which the unit tests detect.
func (s *jsonSchema) parseField(node *jsonSchema) *field {
	jsonType := node.Type
	if alternatives, ok := jsonType.([]any); ok {
		jsonType = alternatives[0]
	}
	f := &field{}
	switch wrapped := slices.Concat(node.AnyOf, node.AllOf); {
	case jsonType == "string" || len(node.Enum) > 0 || path.Base(node.Ref) == "SecretRef":
		f.valueType = types.StringType
	case jsonType == "integer":
		f.valueType = types.Int64Type
	case jsonType == "boolean":
		f.valueType = types.BoolType
	case jsonType == "array":
		f.element = s.parseField(node.Items)
		f.valueType, f.description = types.ListType{ElemType: f.element.valueType}, f.element.description
	case jsonType == "object" && node.Properties == nil:
		f.element = s.parseField(node.AdditionalProperties)
		f.valueType = types.MapType{ElemType: f.element.valueType}
	case jsonType == "object":
		f = s.parseObject(node)
	case node.Ref != "":
		f = s.parseField(s.Definitions[path.Base(node.Ref)])
	case len(wrapped) == 1 || (len(wrapped) == 2 && wrapped[1].Type == "null"):
		f = s.parseField(wrapped[0])
	default:
		panic(fmt.Sprintf("unsupported JSON Schema: %+v", node))
	}
	f.description = cmp.Or(strings.ReplaceAll(node.Description, "\n", " "), f.description)
	if len(node.Enum) > 0 {
		f.validators = []validator.String{stringvalidator.OneOf(node.Enum...)}
		f.description += ". One of `" + strings.Join(node.Enum, "`, `") + "`"
	}
	f.isWriteOnly = node.WriteOnly
	return f
}

func (s *jsonSchema) parseObject(node *jsonSchema) *field {
	fields, fieldTypes := map[string]*field{}, map[string]attr.Type{}
	for key, property := range node.Properties {
		if property.Deprecated {
			continue
		}
		f := s.parseField(property)
		f.key, f.isRequired = key, slices.Contains(node.Required, key)
		argument := snakeCase(key)
		if f.isWriteOnly {
			argument += "_wo"
		} else if key == "provider" {
			// Terraform reserves this name.
			argument = "kind"
		}
		fields[argument], fieldTypes[argument] = f, f.valueType
	}
	return &field{fields: fields, valueType: types.ObjectType{AttrTypes: fieldTypes}}
}

// attributes returns the Terraform schema of an object within root.
func (f *field) attributes(root *field) map[string]schema.Attribute {
	attributes := map[string]schema.Attribute{}
	for argument, child := range f.fields {
		// Only a computed argument may keep an imported default that the configuration omits.
		attributes[argument] = child.attribute(root, f == root && !child.isRequired && !child.isWriteOnly)
	}
	return attributes
}

func (f *field) attribute(root *field, computed bool) schema.Attribute {
	text, required, secret := root.renameFields(f.description), f.isRequired, f.isWriteOnly
	switch valueType := f.valueType.(type) {
	case types.ObjectType:
		return schema.SingleNestedAttribute{
			Description: text, Required: required, Optional: !required, Computed: computed, Attributes: f.attributes(root),
		}
	case types.ListType:
		if f.element.fields != nil {
			return schema.ListNestedAttribute{
				Description: text, Required: required, Optional: !required, Computed: computed,
				NestedObject: schema.NestedAttributeObject{Attributes: f.element.attributes(root)},
			}
		}
		return schema.ListAttribute{
			Description: text, Required: required, Optional: !required, Computed: computed, ElementType: valueType.ElemType,
		}
	case types.MapType:
		return schema.MapAttribute{
			Description: text, Required: required, Optional: !required, Computed: computed, ElementType: valueType.ElemType,
			WriteOnly: secret, Sensitive: secret,
		}
	}
	switch f.valueType {
	case types.Int64Type:
		return schema.Int64Attribute{Description: text, Required: required, Optional: !required, Computed: computed}
	case types.BoolType:
		return schema.BoolAttribute{Description: text, Required: required, Optional: !required, Computed: computed}
	}
	return schema.StringAttribute{
		Description: text, Required: required, Optional: !required, Computed: computed, Validators: f.validators,
		WriteOnly: secret, Sensitive: secret,
	}
}

// renameFields replaces the JSON names of fields in a text with their names in Terraform.
func (f *field) renameFields(text string) string {
	return camelCaseWord.ReplaceAllStringFunc(text, func(word string) string { return cmp.Or(f.argumentsByKey()[word], word) })
}

func (f *field) argumentsByKey() map[string]string {
	arguments := map[string]string{}
	for argument, child := range cmp.Or(f.element, f).fields {
		arguments[child.key] = argument
		maps.Copy(arguments, child.argumentsByKey())
	}
	return arguments
}

func snakeCase(name string) string {
	return strings.ToLower(upperCaseLetter.ReplaceAllString(name, "_$0"))
}
