import { wrapText } from "../../cli/mod.ts";
import { quoteIniValue } from "../../server/platform/config/ini.ts";
import { describeDefault } from "../../server/platform/config/help.ts";
import { FREE_SECTIONS, KNOWN_SETTINGS, type KnownSetting } from "../../server/platform/config/setting_names.ts";

const COMMENT_WIDTH = 78;
const INTRODUCTION = "This file lists all pgraft settings with their defaults. " +
  "pgraft reads /etc/pgraft/pgraft.conf, which is created by pgraft init. " +
  "Copy the lines that you need into that file, and validate it with pgraft serve --check.";

function comment(text: string): string[] {
  return wrapText(text, COMMENT_WIDTH).map((line) => `# ${line}`);
}

function settingLines(setting: KnownSetting): string[] {
  const { help, key, type, default: value } = setting.definition;
  return [
    "",
    ...comment(`${help}.`),
    ...comment(`(${describeDefault(setting)}; allowed: ${type.allowed})`),
    value ? `#${key} = ${quoteIniValue(value)}` : `#${key} =`,
  ];
}

/** Writes a configuration file in which every setting is explained and commented out. */
export function sampleConfiguration(): string {
  const sections = Map.groupBy(KNOWN_SETTINGS, ({ section }) => section);
  return [
    ...comment(INTRODUCTION),
    ...[...sections].flatMap(([name, settings]) => ["", `[${name}]`, ...settings.flatMap(settingLines)]),
    ...FREE_SECTIONS.flatMap(({ name, help }) => ["", `[${name}]`, ...comment(`${help}.`)]),
    "",
  ].join("\n");
}
