import { assert, assertEquals } from "@std/assert";
import * as v from "valibot";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";

const DEPENDENCY = v.object({
  code: v.optional(v.object({ specifier: v.optional(v.string()) })),
  isDynamic: v.optional(v.boolean()),
});
const GRAPH = v.object({
  roots: v.array(v.string()),
  modules: v.array(v.object({ specifier: v.string(), dependencies: v.optional(v.array(DEPENDENCY), []) })),
});
/** The work of features that may be off. Their routes, settings and replicated state are always there. */
const ON_DEMAND =
  /\/(?:pg\/backup\/|server\/(?:backup\/(?:archiving|\w*target)|router\/(?:router|loop\/worker)|adopt\/adoption))/;

Deno.test("a node loads the router and backups only when they are configured", async () => {
  const info = new Deno.Command(Deno.execPath(), { args: ["info", "--json", "server/run.ts"], cwd: REPOSITORY_ROOT });
  const { roots, modules } = v.parse(GRAPH, JSON.parse(new TextDecoder().decode((await info.output()).stdout)));
  const loaded = new Set(roots);
  for (const url of loaded) {
    for (const { code, isDynamic } of modules.find(({ specifier }) => specifier === url)?.dependencies ?? []) {
      if (code?.specifier && !isDynamic) loaded.add(code.specifier);
    }
  }
  assert([...loaded].some((url) => url.endsWith("/server/backup/routes.ts")));
  assertEquals([...loaded].filter((url) => ON_DEMAND.test(url)), []);
});
