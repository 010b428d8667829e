/** Output of the command line that varies between runs, or that tests search, count or expect to be absent. */
export const COMMAND_LINE = {
  // Help and usage errors.
  usageHeading: "Usage:",
  examplesHeading: "Examples:",
  optionDefault: (value: string): string => `default ${value}`,
  missingValue: /needs a value/,
  /** Captures the suggested command or option. */
  suggestion: /did you mean (.*)/,

  // Requests to a node.
  retrying: /retrying/,
  mentionsUncertainty: /not known/,
  outcomeUnknown: /it is not known whether this happened/,
  noAnswerWithin: (timeout: string): string => `No node answered within ${timeout}`,
  tryLeader: (id: number, api: string): string => `Node ${id} leads; try --api ${api}`,
  reportedBy: (api: string, requestId: string): string => `Reported by ${api}, request ${requestId}`,
  elapsedTimeLine: /pgraft: Waited .*\n/,

  // Individual commands.
  healthy: /^Healthy\n/,
  findingLines: /^ *(?:problem|warning): .*/gm,
  mentionsDataLoss: /may be lost/,
  mentionsRestorability: /restorable|be restored/,
  entryNotApplied: (index: number, timeout: string): string => `Entry ${index} was not applied within ${timeout}`,
  unpackingLines: /^Unpacking, .*\n/gm,
  unreadableArchive: (object: string): RegExp => new RegExp(`${object} is damaged|lacks catalog/1`),
  /** Captures the version. */
  extensionFilesVersion: /are of version (\S+)$/m,
  extensionFilesNotWritten: (directory: string): string => `can't be put into ${directory}: `,
  directoryWritableByOthers: /users other than root can change/,
};
