import type * as v from "valibot";
import type { Route, RouteCall } from "../http/mod.ts";
import type { Right } from "../request/mod.ts";
import type { JsonOf } from "../schemas/mod.ts";
import {
  defineRoute,
  jsonAnswers,
  MEMBER_ID_PARAMETER,
  respondWith,
  type RouteBody,
  type RouteParameter,
} from "./define_route.ts";

/** A route below `/api/v1`. With a body it is a POST, otherwise a GET. */
interface RamdRoute<S extends v.GenericSchema, B> {
  readonly path: string;
  readonly access: Right;
  readonly summary: string;
  readonly body?: RouteBody<B>;
  readonly response: S & { readonly description: string };
  /** `id` is the path's `:id`; 0 if it has none. */
  readonly run: (
    input: { readonly id: number; readonly body: B },
    call: RouteCall,
  ) => NoInfer<JsonOf<S> | Promise<JsonOf<S>>>;
}

/** Creates one of ramd's routes. */
export function defineRamdRoute<S extends v.GenericSchema, B = undefined>(
  { path, access, summary, body, response, run }: RamdRoute<S, B>,
): Route {
  const params: Record<string, RouteParameter<number>> = path.endsWith(":id")
    ? { id: MEMBER_ID_PARAMETER }
    : {};
  return defineRoute({
    method: body ? "POST" : "GET",
    path: `/api/v1/${path}`,
    access,
    summary: `ramd: ${summary}`,
    params,
    ...body && { body },
    answers: jsonAnswers(response),
    handle: async ({ params: { id = 0 }, body }, call) =>
      respondWith<S>(response, await run({ id, body }, call)),
  });
}
