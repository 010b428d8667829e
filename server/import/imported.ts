import {
  formatConfigFile,
  loadSettingTexts,
  type SettingTexts,
} from "../config/mod.ts";

/** A translated configuration. */
export interface Imported {
  readonly settings: SettingTexts;
  /** One line for each thing that has no equal. A note names a key and never its value, which may be secret. */
  readonly notes: readonly string[];
}

/** Joins translations. Later settings win. */
export function mergeImported(...parts: readonly Imported[]): Imported {
  return {
    settings: Object.fromEntries(
      parts.flatMap(({ settings }) => Object.entries(settings)),
    ),
    notes: parts.flatMap(({ notes }) => notes),
  };
}

function commentBlock(title: string, lines: readonly string[]): string {
  if (lines.length === 0) return "";
  const items = lines.map((line) =>
    `# - ${line.replaceAll(/\p{Cc}/gu, " ")}\n`
  );
  return `\n# ${title}\n${items.join("")}`;
}

/**
 * Formats a configuration file, with the notes as comments.
 *
 * @throws {Error} If a setting would not stay on its line.
 */
export function formatImported(
  { settings, notes }: Imported,
  toDo: readonly string[] = [],
): string {
  const broken = Object.entries(settings).find(([name, text]) =>
    /[^\w.$-]/.test(name) || /[^\P{Cc}\t]/u.test(text)
  );
  if (broken) {
    throw new Error(
      `${
        JSON.stringify(broken[0])
      } has a line break or another character that is not allowed: remove it`,
    );
  }
  return formatConfigFile(settings) + commentBlock("Not carried over:", notes) +
    commentBlock("To do before the first start:", toDo);
}

/** Lists why a node would not start with these settings. */
export async function listImportGaps(
  { settings }: Imported,
): Promise<string[]> {
  const loaded = await loadSettingTexts(settings);
  return loaded.ok
    ? []
    : loaded.errors.map(({ message }) =>
      message.replaceAll(/ \(--set[^)]*\)/g, "")
    );
}
