import * as v from "valibot";

type DeepReadonly<T> = { readonly [K in keyof T]: DeepReadonly<T[K]> };

/** The type of the JSON that a schema describes. */
export type JsonOf<S extends v.GenericSchema> = DeepReadonly<v.InferOutput<S>>;

/** An ID, an index or a count. */
export const UINT = v.pipe(v.number(), v.integer(), v.minValue(0));

/** Adds the text that OpenAPI and `docs/api.md` show for a field. */
export function described<S extends v.GenericSchema>(
  schema: S,
  description: string,
): S & { readonly description: string } {
  return { ...schema, description };
}

/** Describes the body of a response. */
export function responseSchema<E extends v.ObjectEntries>(
  description: string,
  entries: E,
): v.ObjectSchema<E, undefined> & { readonly description: string } {
  return described(v.object(entries), description);
}
