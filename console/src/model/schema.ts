/** Interprets the server's JSON Schemas for forms and detail views. Validation is left to the server. */
import { isObject, resolvePointer } from './resource';

export interface JsonSchema {
  $ref?: string;
  $defs?: Record<string, JsonSchema>;
  type?: string | string[];
  format?: string;
  description?: string;
  default?: unknown;
  enum?: string[];
  oneOf?: JsonSchema[];
  properties?: Record<string, JsonSchema>;
  required?: string[];
  items?: JsonSchema;
  additionalProperties?: JsonSchema | boolean;
  propertyNames?: JsonSchema;
  minimum?: number;
  maximum?: number;
  /** Added by `resolveSchema`: the kind that a value of the type `<Kind>Id` names. */
  references?: string;
}

const KIND_ABBREVIATIONS: Record<string, string> = { Dc: 'DataCenter', App: 'Application' };

/** Follows `$ref` and removes the `null` alternative of an optional type. */
export function resolveSchema(schema: JsonSchema, root: JsonSchema): JsonSchema {
  const { $ref, oneOf, ...rest } = schema;
  if ($ref) {
    const kind = /(\w+)Id$/.exec($ref)?.[1];
    const target = resolveSchema(resolvePointer(root, $ref) ?? {}, root);
    const isDecimal = /\/(Decimal|Money)$/.test($ref);
    return { ...target, ...rest, ...(isDecimal && { format: 'decimal' }), ...(kind && { references: KIND_ABBREVIATIONS[kind] ?? kind }) };
  }
  const [variant, ...others] = oneOf?.filter(({ type }) => type !== 'null') ?? [];
  if (variant && others.length === 0) return { ...resolveSchema(variant, root), ...rest };
  return Array.isArray(schema.type) ? { ...schema, type: schema.type.filter((type) => type !== 'null').join() } : schema;
}

/** The variant of an internally tagged union that `value` belongs to, or else the schema itself. */
export function selectVariant(schema: JsonSchema, value: unknown): JsonSchema {
  const hasTag = ([name, tag]: [string, JsonSchema]) => isObject(value) && tag.enum?.includes(value[name] as string);
  return schema.oneOf?.find(({ properties = {} }) => Object.entries(properties).some(hasTag)) ?? schema;
}

/** An object's properties: the required ones in declaration order, then the optional ones. */
export function schemaFields({ properties = {}, required = [] }: JsonSchema) {
  const names = [...new Set([...required, ...Object.keys(properties)])];
  return names.map((name) => ({ name, schema: properties[name] ?? {}, required: required.includes(name) }));
}

/** The initial value of a required field; `undefined` if the user must enter one. */
export function initialValue(unresolved: JsonSchema, root: JsonSchema): unknown {
  const schema = resolveSchema(unresolved, root);
  if (schema.default != null) return schema.default;
  if (schema.type !== 'object') return schema.type === 'array' ? [] : schema.type === 'boolean' ? false : undefined;
  const fields = schemaFields(schema).filter(({ required }) => required);
  return Object.fromEntries(fields.map((field) => [field.name, initialValue(field.schema, root)]));
}

/** A workflow's first parameter, and the kind that it refers to. */
export function targetOf(root: JsonSchema) {
  const [first] = schemaFields(root);
  return first && { parameter: first.name, kind: resolveSchema(first.schema, root).references };
}

/** The name of a workflow's first parameter if it refers to `kind`. The workflow is then offered on that kind's pages. */
export function targetParameter(root: JsonSchema, kind: string): string | undefined {
  const target = targetOf(root);
  return target?.kind === kind ? target.parameter : undefined;
}

/** An object's schema with only some of its properties. */
export const withFields = ({ properties = {}, required = [] }: JsonSchema, names: string[]): JsonSchema => ({
  properties: Object.fromEntries(names.map((name) => [name, properties[name] ?? {}])),
  required: required.filter((name) => names.includes(name)),
});
