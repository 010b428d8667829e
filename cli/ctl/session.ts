/**
 * The session of a `ctl` command: its API client, and output that respects `--output`, `--quiet` and `--dry-run`.
 *
 * @module
 */
import { nodeArgument } from "../../base/mod.ts";
import type { BodyFor } from "../../server/api/mod.ts";
import type { Io } from "../framework/io.ts";
import { confirmAction } from "../framework/prompt.ts";
import { createPaint, escapeLine, escapeLines, formatLines, type Paint } from "../framework/text.ts";
import { CtlClient } from "./client.ts";
import type { CtlConnectionOptions } from "./connection.ts";
import type { ConfirmFlags, CtlOptions } from "./options.ts";
import { formatData, formatStreamItem, type OutputFormat } from "./output.ts";
import { type TableCell, tableLines } from "./table.ts";

/** Human-readable output: a string, or its lines. */
export type Lines = string | readonly string[];

/** The client, I/O and common options of a running ctl command. */
export class CtlSession implements Disposable {
  readonly client: CtlClient;
  readonly output: OutputFormat;
  readonly timeoutMs: number;
  readonly paint: Paint;
  readonly #isQuiet: boolean;
  #names: ReadonlyMap<number, string> = new Map();

  /** @param signal Aborted by Ctrl-C. */
  constructor(readonly io: Io, readonly signal: AbortSignal, options: CtlOptions, connection: CtlConnectionOptions) {
    this.output = options.json ? "json" : options.output ?? "table";
    this.timeoutMs = options.timeout;
    this.paint = createPaint(io.color);
    this.#isQuiet = options.quiet;
    this.client = new CtlClient({
      clock: io.clock,
      ...connection,
      timeoutMs: options.timeout,
      signal,
      onRetry: (why) => this.note(`${escapeLine(why)}; retrying until --timeout`),
      onNames: (names) => {
        this.#names = names;
      },
    });
  }

  /** Returns a member's name for use in messages. Every API response refreshes the names. */
  nameOf(id: number): string {
    return this.#names.get(id) ?? `node ${id}`;
  }

  /** Joins the members' names with commas. */
  nameNodes(ids: readonly number[]): string {
    return ids.map((id) => this.nameOf(id)).join(", ");
  }

  /** Formats a member as the argument of a suggested command. */
  argumentFor(id: number): string {
    return nodeArgument(id, this.#names.get(id));
  }

  /**
   * Prints a command's result: `text` in table format, otherwise `body` in the requested format. `text` may contain
   * styles and is printed unchanged, so the caller must escape any untrusted part of it.
   */
  async print(body: unknown, text: Lines = ""): Promise<void> {
    if (this.output === "table") await this.io.out(`${[text].flat().join("\n")}\n`);
    else await this.io.out(await formatData(this.output, body));
  }

  /** Like `print`, but `--quiet` suppresses the text. */
  async printSuccess(body: unknown, text: Lines): Promise<void> {
    if (!this.#isQuiet || this.output !== "table") await this.print(body, text);
  }

  /** Prints one item of a stream. Without `text`, table format falls back to JSON. */
  async printItem(item: unknown, text?: string): Promise<void> {
    const { io, output } = this;
    if (output === "table") await io.out(text ?? await formatStreamItem("json", item));
    else await io.out(await formatStreamItem(output, item));
  }

  /** Like `print`, with a table as the text. Its cells are escaped. */
  printTable(body: unknown, header: readonly string[], rows: readonly TableCell[][]): Promise<void> {
    return this.print(body, tableLines(header, rows, this.paint));
  }

  /** Prints to standard error, unless `--quiet` is given. */
  async note(text: string): Promise<void> {
    if (!this.#isQuiet) await this.io.err(formatLines(`pgraft: ${text}`));
  }

  /** Prints the effects that a command would have without `--dry-run`. */
  async printDryRun(effects: readonly string[]): Promise<void> {
    await this.print({ dry_run: true, effects }, [...effects, "Dry run: nothing was changed."].map(escapeLines));
  }

  /** Prompts for confirmation unless `--yes` is given. Throws if the user declines. */
  async confirm({ yes }: Pick<ConfirmFlags, "yes">, effects: readonly string[]): Promise<void> {
    if (!yes) await confirmAction(this.io, effects, this.signal);
  }

  /** Calls `printDryRun` and returns false for a dry run. Otherwise calls `confirm`, and returns true. */
  async mayProceed(flags: ConfirmFlags, effects: readonly string[]): Promise<boolean> {
    if (flags.dryRun) {
      await this.printDryRun(effects);
      return false;
    }
    await this.confirm(flags, effects);
    return true;
  }

  /**
   * Runs an action's preflight check. Returns the members whose sessions would be terminated, or throws the refusal.
   */
  async checkAction(body: BodyFor<"POST /v1/dry-run">): Promise<readonly number[]> {
    return (await this.client.call("POST /v1/dry-run", { body })).nodes;
  }

  [Symbol.dispose](): void {
    this.client[Symbol.dispose]();
  }
}

/** Returns the user name that the configuration history records as the author. */
export function currentAuthor({ io }: CtlSession): string {
  return io.env["USER"] ?? io.env["LOGNAME"] ?? "";
}
