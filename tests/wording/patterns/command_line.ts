/** Output of the command line that varies between runs, or that tests search, count or expect to be absent. */
export const COMMAND_LINE = {
  // Help and usage errors.
  usageHeading: "Usage:",
  examplesHeading: "Examples:",
  optionDefault: (value: string): string => `default ${value}`,
  missingValue: /requires a value/,
  /** Captures the suggested command or option. */
  suggestion: /did you mean (.*)/,

  // Requests to a node.
  retrying: /retrying/,
  mentionsUncertainty: /not known/,
  outcomeUnknown: /it is not known whether the change was applied/,
  noAnswerWithin: (timeout: string): string => `No node responded within ${timeout}`,
  tryLeader: (id: number, api: string): string => `Node ${id} is the Raft leader; try --api ${api}`,
  reportedBy: (api: string, requestId: string): string => `Reported by ${api}, request ${requestId}`,
  elapsedTimeLine: /pgraft: Waited .*\n/,

  // Individual commands.
  healthy: /^Healthy\n/,
  findingLines: /^ *(?:problem|warning): .*/gm,
  mentionsDataLoss: /may be lost/,
  mentionsRestorability: /restorable|be restored/,
  entryNotApplied: (index: number, timeout: string): string => `Entry ${index} was not applied within ${timeout}`,
  unpackingLines: /^Unpacking, .*\n/gm,
  unreadableArchive: (object: string): RegExp => new RegExp(`${object} is corrupted|catalog/1 is missing`),
  /** Captures the version. */
  extensionFilesVersion: /are at version (\S+)$/m,
  extensionFilesNotWritten: (directory: string): string => `Could not write the extension files to ${directory}: `,
  directoryWritableByOthers: /users other than root can change/,
};
