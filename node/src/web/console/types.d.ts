// The console's own types, and the replies that have no schema. replies.d.ts has the others.

/** What a tab shows. */
interface Page {
  title: string;
  needsToken?: boolean;
  /** The pause between two loads. A large cluster asks for a longer one. */
  refreshMs: number;
  /** A page with a hint has a heading and a search field. */
  searchHint?: string;
  actions?: () => Element[];
  load: () => Promise<import("./dom.js").Child>;
}

interface Replies extends Api.Replies {
  status: Status;
  peers: Peer[];
  tasks: Task[];
}

/** A download on all hosts, or on one. */
type Progress = Api.Download | Api.Run;
/** A problem of the cluster, or the warning of a lone node. */
type Problem = Partial<Omit<Api.Problem, "severity">> & Record<"severity" | "problem" | "remedy", string>;

interface Status extends Omit<Api.Origins, "from_parent"> {
  from_parent?: number;
  ready: boolean;
  members: number;
  cache_bytes: number;
  warnings: { problem: string; remedy: string }[];
}

interface Peer {
  peer: string;
  addrs: string[];
  state: string;
  isolated: boolean;
  bytes_up: number;
  bytes_down: number;
}
interface Task {
  task: string;
  url: string;
  done: number;
  length: number | null;
  waiting_for?: string;
}
