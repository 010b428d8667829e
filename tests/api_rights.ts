import {
  apiRoutes,
  createWatchHub,
  type NodeContext,
} from "../server/api/mod.ts";
import { RIGHTS } from "../server/request/mod.ts";

/** Where the table stands. */
const PATH = new URL("../docs/security.md", import.meta.url);
const BEGIN = "<!-- rights begin -->";
const END = "<!-- rights end -->";

/** Who may call what, as Markdown, made of the table by which nodes route. */
export function rightsMarkdown(): string {
  // Routes are made without a look at their node.
  const context = { version: "" } as NodeContext;
  const routes = apiRoutes(context, () => "", createWatchHub(context));
  const rows = ["open", ...RIGHTS].flatMap((right) =>
    routes.filter(({ access }) => access === right).map((
      { method, path, summary },
    ) => `| ${right} | \`${method} ${path}\` | ${summary} |`)
  );
  return ["| right | route | what it is for |", "| --- | --- | --- |", ...rows]
    .join("\n");
}

/** The table as the docs have it. */
export async function documentedRights(): Promise<string> {
  const text = await Deno.readTextFile(PATH);
  return text.slice(text.indexOf(BEGIN) + BEGIN.length, text.indexOf(END));
}

if (import.meta.main) {
  const text = await Deno.readTextFile(PATH);
  const before = text.slice(0, text.indexOf(BEGIN) + BEGIN.length);
  const after = text.slice(text.indexOf(END));
  await Deno.writeTextFile(
    PATH,
    `${before}\n\n${rightsMarkdown()}\n\n${after}`,
  );
  await new Deno.Command(Deno.execPath(), { args: ["fmt", "docs/security.md"] })
    .output();
}
