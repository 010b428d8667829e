import type { Route, RouteCall, RouteResponse } from "../http/mod.ts";
import { browserOrigins, pageDocument, pageFile } from "../page/mod.ts";
import { Problem } from "../request/mod.ts";
import type { NodeContext } from "./context.ts";
import { defineRoute, stringParameter } from "./define_route.ts";

/** The origins of the committed members' APIs. The page calls no others, and no other page may call this node. */
export function memberOrigins(
  { machine, raft, schemes, stage }: NodeContext,
): string[] {
  const members = stage() === "running" ? raft.status().members : [];
  return browserOrigins(
    schemes.api,
    members.flatMap(({ id }) => machine.members().get(id)?.api ?? []),
  );
}

/** The route of the page's scripts, styles and icon. They hold nothing of the cluster. */
export function pageFileRoute(): Route {
  return defineRoute({
    method: "GET",
    path: "/page/:file",
    access: "open",
    summary: "A file of the page, which a browser gets at /",
    params: { file: stringParameter("Its name", { required: true }) },
    answers: {
      200: { summary: "The file", contentType: "image/svg+xml", schema: null },
    },
    handle: ({ params }) => {
      const file = pageFile(params.file);
      if (file) return file;
      throw new Problem("not_found", "The page has no such file; load / anew");
    },
  });
}

/** Only a browser sends these. Some health checks accept HTML too, and must not take a standby for the primary. */
function isBrowser({ request: { headers } }: RouteCall): boolean {
  return headers.has("upgrade-insecure-requests") ||
    headers.has("sec-fetch-dest");
}

/** Makes `GET /`, which load balancers ask for the primary, answer with the page if HTML is asked for. */
export function withPageAtRoot(context: NodeContext, route: Route): Route {
  if (route.path !== "/") return route;
  return {
    ...route,
    summary: `${route.summary}; for a browser, the page`,
    async handle(call): Promise<RouteResponse> {
      const check = await route.handle(call);
      if (!call.request.headers.get("accept")?.includes("text/html")) {
        return check;
      }
      const page = pageDocument(memberOrigins(context));
      return isBrowser(call) ? page : { ...page, status: check.status };
    },
  };
}
