import { withCtlReference } from "./ctl_sections.ts";

const page = new URL("../../../docs/reference/cli.md", import.meta.url);
await Deno.writeTextFile(page, withCtlReference(await Deno.readTextFile(page)));
