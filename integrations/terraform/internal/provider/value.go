package provider

import (
	"context"
	"fmt"
	"maps"
	"math/big"
	"reflect"

	"github.com/hashicorp/terraform-plugin-framework/types"
	"github.com/hashicorp/terraform-plugin-go/tftypes"
)

// toJSON converts a known Terraform value. It leaves out null and write-only fields.
func (f *field) toJSON(value tftypes.Value) any {
	switch valueType := value.Type(); {
	case value.IsNull():
		return nil
	case valueType.Is(tftypes.String):
		return valueAs[string](value)
	case valueType.Is(tftypes.Bool):
		return valueAs[bool](value)
	case valueType.Is(tftypes.Number):
		number := valueAs[big.Float](value)
		integer, _ := number.Int64()
		return integer
	case valueType.Is(tftypes.List{}):
		list := []any{}
		for _, element := range valueAs[[]tftypes.Value](value) {
			list = append(list, f.element.toJSON(element))
		}
		return list
	}
	result := object{}
	for name, member := range membersOf(value) {
		switch child := f.fields[name]; {
		case member.IsNull():
		case f.element != nil:
			result[name] = f.element.toJSON(member)
		case child != nil && !child.isWriteOnly:
			result[child.key] = child.toJSON(member)
		}
	}
	return result
}

// fromJSON converts a decoded JSON value.
func (f *field) fromJSON(value any) (tftypes.Value, error) {
	var err error
	switch typed := value.(type) {
	case object:
		value, err = f.membersFromJSON(typed)
	case []any:
		elements := make([]tftypes.Value, len(typed))
		for i := 0; i < len(typed) && f.element != nil && err == nil; i++ {
			elements[i], err = f.element.fromJSON(typed[i])
		}
		value = elements
	case float64, bool:
		if f.valueType.Equal(types.StringType) {
			value = string(encodeJSON(value))
		}
	}
	valueType := f.valueType.TerraformType(context.Background())
	if err == nil {
		err = tftypes.ValidateValue(valueType, value)
	}
	if err != nil {
		return tftypes.Value{}, err
	}
	return tftypes.NewValue(valueType, value), nil
}

func (f *field) membersFromJSON(value object) (members map[string]tftypes.Value, err error) {
	members = map[string]tftypes.Value{}
	for argument, child := range f.fields {
		if members[argument], err = child.fromJSON(value[child.key]); err != nil {
			return nil, fmt.Errorf("%s: %w", argument, err)
		}
	}
	if f.element != nil {
		for key, element := range value {
			if members[key], err = f.element.fromJSON(element); err != nil {
				return nil, fmt.Errorf("%s: %w", key, err)
			}
		}
	}
	return members, nil
}

// mergeDrift returns `declared` with the changes that lead from `stored` to `current`.
//
// `stored` is how the cluster showed `declared` when it was applied. Comparing the cluster's output only with its own
// output means that the provider needs to know no defaults, and not that "720h" is shown as "30d".
func mergeDrift(declared, stored, current any) any {
	if reflect.DeepEqual(stored, current) {
		return declared
	}
	declaredFields, _ := declared.(object)
	storedFields, _ := stored.(object)
	currentFields, _ := current.(object)
	if declaredFields == nil || storedFields == nil || currentFields == nil {
		return current
	}
	merged := object{}
	for _, fields := range []object{declaredFields, currentFields} {
		for key := range fields {
			if value := mergeDrift(declaredFields[key], storedFields[key], currentFields[key]); value != nil {
				merged[key] = value
			}
		}
	}
	return merged
}

// membersOf returns a copy of the members of an object or a map.
func membersOf(value tftypes.Value) map[string]tftypes.Value {
	return maps.Clone(valueAs[map[string]tftypes.Value](value))
}

// valueAs unwraps a known value whose type the schema guarantees. Null becomes the zero value.
func valueAs[T any](value tftypes.Value) (result T) {
	if err := value.As(&result); err != nil {
		panic(fmt.Sprintf("a value does not match its schema: %v", err))
	}
	return result
}
