/**
 * Reads the code blocks of the documentation, so that tests run the very commands that a reader copies.
 *
 * A block's name follows its language in the opening fence, as in `sh install`. Renderers ignore it.
 *
 * @module
 */
import { join } from "node:path";
import { trackDocBlock } from "../doc_output.ts";
import { REPOSITORY_ROOT } from "../repository.ts";
export { REPOSITORY_ROOT } from "../repository.ts";

/** A fenced block of a Markdown page. */
export interface DocBlock {
  /** The language, such as `sh`. */
  readonly language: string;
  /** The name after the language. Empty if it has none. */
  readonly name: string;
  /** The lines between the fences, without the fence's indentation. */
  readonly text: string;
}

/**
 * Lists the fenced blocks of a page.
 *
 * @param page The page's path from the root of the repository.
 * @returns The blocks, in order.
 */
export function docBlocks(page: string): DocBlock[] {
  const markdown = Deno.readTextFileSync(join(REPOSITORY_ROOT, page));
  return [...markdown.matchAll(/^( *)```(\w*) ?(.*)\n([^]*?)^\1```$/gm)].map((
    [, indent = "", language = "", name = "", text = ""],
  ) => ({ language, name, text: text.replaceAll(new RegExp(`^${indent}`, "gm"), "") }));
}

/**
 * Returns the text of one named block.
 *
 * @param reference The page and the name, as in `docs/start/docker.md#build`.
 * @param replacements Texts to replace, such as a port or a directory. Each must occur in the block.
 * @returns The text.
 * @throws {Error} If the block or a text to replace is missing.
 */
export function docBlock(reference: string, replacements: Readonly<Record<string, string>> = {}): string {
  const [page = "", name] = reference.split("#");
  const block = docBlocks(page).find((block) => block.name === name);
  if (!block) throw new Error(`${page} has no block named ${name}`);
  const replaced = Object.entries(replacements).reduce((text, [from, to]) => {
    if (!text.includes(from)) throw new Error(`${reference} lacks "${from}"`);
    return text.replaceAll(from, () => to);
  }, block.text);
  trackDocBlock(reference, replaced);
  return replaced;
}
