import * as v from "valibot";
import type {
  Answer,
  AnswerShape,
  AnswerShapes,
  BodyShape,
  Call,
  ParameterShape,
  Route,
} from "../http/mod.ts";
import { parseBody, wholeNumber, yesOrNoIn } from "./input.ts";
import { jsonSchemaOf } from "./json_schema.ts";

/** The description and the parser of a path or query parameter. */
export interface Parameter<T> extends ParameterShape {
  /** Parses the text, which is null if absent. Throws a problem that names the parameter if it is invalid. */
  read(name: string, text: string | null): T;
}

/** The description and the parser of a request body. */
export interface Body<T> extends BodyShape {
  /** Parses the body. Throws a problem that names the invalid field. */
  read(text: string): T;
}

type Parameters = Readonly<Record<string, Parameter<unknown>>>;
type None = Readonly<Record<never, never>>;

/** The parsed values of parameters. */
type Read<P extends Parameters> = {
  readonly [K in keyof P]: P[K] extends Parameter<infer T> ? T : never;
};

/** The validated input of a request. */
export interface Input<P extends Parameters, Q extends Parameters, B> {
  readonly params: Read<P>;
  readonly query: Read<Q>;
  readonly body: B;
}

/** A route whose handler receives parsed, typed input. */
export interface Definition<P extends Parameters, Q extends Parameters, B>
  extends
    Pick<
      Route,
      "method" | "path" | "access" | "anyContentType" | "isData" | "summary"
    > {
  readonly params?: P;
  readonly query?: Q;
  readonly body?: Body<B>;
  readonly answers: AnswerShapes;
  readonly handle: (
    input: Input<P, Q, B>,
    call: Call,
  ) => Answer | Promise<Answer>;
}

/**
 * Creates a route that parses its parameters and body according to their descriptions.
 *
 * @param definition The route.
 * @returns The entry for the route table.
 */
export function defineRoute<
  P extends Parameters = None,
  Q extends Parameters = None,
  B = undefined,
>(definition: Definition<P, Q, B>): Route {
  const { params, query, body, handle } = definition;
  const paramNames = Object.entries(params ?? {});
  const queryNames = Object.entries(query ?? {});
  return {
    ...definition,
    handle: (call) =>
      handle({
        params: readAll(
          paramNames,
          (name) => call.params[name] ?? null,
        ) as Read<P>,
        query: readAll(queryNames, (name) => call.query.get(name)) as Read<Q>,
        body: body?.read(call.body) as B,
      }, call),
  };
}

const NOTHING: Readonly<Record<string, unknown>> = {};

function readAll(
  parameters: readonly (readonly [string, Parameter<unknown>])[],
  textOf: (name: string) => string | null,
): Readonly<Record<string, unknown>> {
  if (parameters.length === 0) return NOTHING;
  const values: Record<string, unknown> = {};
  for (const [name, parameter] of parameters) {
    values[name] = parameter.read(name, textOf(name));
  }
  return values;
}

/** A JSON body that is validated against a schema. */
export function bodyOf<S extends v.GenericSchema>(
  schema: S,
): Body<v.InferOutput<S>> {
  return {
    schema: jsonSchemaOf(schema),
    optional: v.safeParse(schema, {}).success,
    read: (text) => parseBody(schema, text),
  };
}

/** A body without fields. */
export const EMPTY_BODY: Body<unknown> = bodyOf(v.strictObject({}));

/** Bounds of a number. */
interface Bounds {
  /** @default {0} */
  readonly min?: number;
  /** @default {2 ** 53 - 1} */
  readonly max?: number;
}

/** A required integer parameter. */
export function whole(summary: string, bounds: Bounds = {}): Parameter<number> {
  return {
    schema: numberSchema(bounds),
    summary,
    required: true,
    read: (name, text) => wholeNumber(name, text ?? "", bounds),
  };
}

/** An optional integer parameter. */
export function wholeOr<T extends number | null>(
  fallback: T,
  summary: string,
  bounds: Bounds = {},
): Parameter<number | T> {
  const schema = numberSchema(bounds);
  return {
    schema: fallback === null ? schema : { ...schema, default: fallback },
    summary,
    required: false,
    read: (name, text) =>
      text === null ? fallback : wholeNumber(name, text, bounds),
  };
}

function numberSchema({ min = 0, max }: Bounds): Record<string, unknown> {
  return {
    type: "integer",
    minimum: min,
    ...(max === undefined ? {} : { maximum: max }),
  };
}

/** A boolean parameter; false if absent. */
export function yesOrNo(summary: string): Parameter<boolean> {
  return {
    schema: { enum: ["true", "false", ""], default: "false" },
    summary,
    required: false,
    read: yesOrNoIn,
  };
}

/** A string parameter; empty if absent. */
export function anyText(
  summary: string,
  { required = false }: { readonly required?: boolean } = {},
): Parameter<string> {
  const schema = { type: "string" };
  return { schema, summary, required, read: (_name, text) => text ?? "" };
}

/** A member ID in a path. */
export const MEMBER_ID: Parameter<number> = whole("The member's number", {
  min: 1,
  max: 1000,
});

/** Describes a JSON response. */
export function answerOf(
  summary: string,
  schema: v.GenericSchema,
): AnswerShape {
  return { summary, schema: jsonSchemaOf(schema) };
}
