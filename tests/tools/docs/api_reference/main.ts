/**
 * Regenerates the route reference in `docs/reference/http-api.md`, with responses from a local cluster of three nodes.
 *
 * @module
 */
import { fileURLToPath } from "node:url";
import { withPgCluster } from "../../../kits/postgres/mod.ts";
import { API_DOC_MARKER, API_DOC_URL, formatApiReference } from "./markdown.ts";
import { recordExamples } from "./record.ts";

const examples = await withPgCluster({ extension: true }, recordExamples);
const [guide] = (await Deno.readTextFile(API_DOC_URL)).split(API_DOC_MARKER);
await Deno.writeTextFile(API_DOC_URL, `${guide}${API_DOC_MARKER}\n\n${formatApiReference(examples)}\n`);
await new Deno.Command(Deno.execPath(), { args: ["fmt", fileURLToPath(API_DOC_URL)] }).output();
