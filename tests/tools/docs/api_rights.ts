import { RIGHTS } from "../../../server/platform/http/contract.ts";
import { API_ROUTE_TABLE } from "../../kits/server/api/sample_kit.ts";

/** The document that contains the table. */
const PATH = new URL("../../../docs/security.md", import.meta.url);
const BEGIN = "<!-- rights begin -->";
const END = "<!-- rights end -->";

/** Generates a Markdown table of the right that each route requires, from the route table. */
export function rightsMarkdown(): string {
  const rows = ["open", ...RIGHTS].flatMap((right) =>
    API_ROUTE_TABLE.filter(({ access }) => access === right).map(({ method, path, summary, isForKeys }) =>
      `| ${right}${isForKeys ? ", keys" : ""} | \`${method} ${path}\` | ${summary} |`
    )
  );
  return ["| right | route | what it is for |", "| --- | --- | --- |", ...rows].join("\n");
}

/** Reads the table from docs/security.md. */
export async function documentedRights(): Promise<string> {
  const text = await Deno.readTextFile(PATH);
  return text.slice(text.indexOf(BEGIN) + BEGIN.length, text.indexOf(END));
}

if (import.meta.main) {
  const text = await Deno.readTextFile(PATH);
  const before = text.slice(0, text.indexOf(BEGIN) + BEGIN.length);
  const after = text.slice(text.indexOf(END));
  await Deno.writeTextFile(PATH, `${before}\n\n${rightsMarkdown()}\n\n${after}`);
  await new Deno.Command(Deno.execPath(), { args: ["fmt", "docs/security.md"] }).output();
}
