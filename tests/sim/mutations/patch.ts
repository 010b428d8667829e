/** One replacement in one file. */
export interface Edit {
  /** The path from the repository root. */
  readonly file: string;
  /** The text to replace. It must occur exactly once, however the formatter has broken its lines. */
  readonly old: string;
  readonly new: string;
}

/** A deliberate bug that the simulator must catch. */
export interface PlantedBug {
  /** The name, in snake case. */
  readonly name: string;
  /** A description of the faulty behavior. */
  readonly wrong: string;
  /** The rule, known pitfall or section of the Raft paper that the bug represents. */
  readonly standsFor: string;
  /** Usually one edit. More are needed if several checks prevent the same failure. */
  readonly edits: readonly Edit[];
  /** The simulator must catch the bug with a seed from 1 to this number. */
  readonly seeds: number;
  /**
   * The number of steps per run.
   *
   * @default {20000}
   */
  readonly steps?: number;
  /**
   * The simulator that must catch the bug.
   *
   * @default {"raft"}
   */
  readonly simulator?: "raft" | "pg" | "upgrade" | "archive" | "search";
  /** Text that the violation must contain. Set it if any other violation would mean that the patch is wrong. */
  readonly says?: string;
}

/** A bug in the Raft library. */
export type RaftBug = Omit<PlantedBug, "simulator" | "seeds">;

/** A bug in PostgreSQL failover. */
export type PgBug = Omit<PlantedBug, "simulator" | "steps">;

/** Reads a file of the tree. */
export type ReadSourceFile = (file: string) => Promise<string>;

/** Thrown when a patch does not apply. */
export class PatchError extends Error {
  override readonly name = "PatchError";
}

/**
 * Applies the edits of a bug to the files that they name.
 *
 * @param read Reads an unpatched file.
 * @returns The changed files.
 * @throws {PatchError} When a text to replace does not occur exactly once.
 */
export async function patchedFiles(
  bug: Pick<PlantedBug, "name" | "edits">,
  read: ReadSourceFile,
): Promise<Map<string, string>> {
  const files = new Map<string, string>();
  for (const edit of bug.edits) {
    const source = files.get(edit.file) ?? await read(edit.file);
    files.set(edit.file, applyEdit(bug, edit, source));
  }
  return files;
}

function applyEdit(bug: Pick<PlantedBug, "name" | "edits">, edit: Edit, source: string): string {
  const pattern = patternOf(edit.old);
  const times = source.match(pattern)?.length ?? 0;
  if (times !== 1) {
    throw new PatchError(
      `The bug ${bug.name} no longer applies: its text stands ${times} times in ` +
        `${edit.file}; fit the patch to the code as it is now`,
    );
  }
  // Pass a function, because `$` is special in a replacement string.
  return source.replace(pattern, () => edit.new.trim());
}

/** Matches the tokens of a text, with any white space between them, and with or without trailing commas. */
function patternOf(text: string): RegExp {
  const tokens = text.replaceAll(/,(?=\s*[)\]}])/g, "").match(/\w+|\S/g) ?? [];
  const parts = tokens.map((token, at) => (at > 0 && ")]}".includes(token) ? ",?\\s*" : "") + RegExp.escape(token));
  return new RegExp((/^\s+\w/.test(text) ? "(?<![\\w.])" : "") + parts.join("\\s*"), "g");
}
