// The replies of the HTTP API, as far as the console reads them. docs/reference/openapi.json describes each field.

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

interface Replies {
  cluster: Overview;
  "cluster/hosts": { total: number; offset: number; hosts: Host[] };
  "cluster/content": { next: string | null; private: { files: number; bytes: number }; content: Content[] };
  "cluster/downloads": { private: number; more: boolean; downloads: Download[] };
  [download: `cluster/downloads/${string}`]: Detail;
  jobs: Job[];
  settings: Setting[];
  blocks: Block[];
  audit: AuditLine[];
  status: Status;
  peers: Peer[];
  tasks: Task[];
}

interface Asked {
  host: string;
  unix_ms: number;
  refresh_ms: number;
  missing: number;
}
interface Origins {
  from_source: number;
  from_peers: number;
  from_cache: number;
}
interface Names {
  count: number;
  names: string[];
}
interface CacheUse {
  bytes: number;
  limit: number;
  files: number;
}
interface Saving {
  delivered: number;
  from_source: number;
  saved: number;
}
interface Traffic extends Record<keyof Origins, number[]> {
  start_unix_ms: number;
  step_seconds: number;
}

interface Overview {
  asked: Asked;
  health: "ok" | "warning" | "error";
  problems: Problem[];
  hosts: { total: number; alive: number };
  cache: CacheUse;
  savings: Record<"today" | "week" | "total", Saving> & { since_unix_ms: number | null };
  rates: Origins;
  traffic: Traffic;
  running: number;
  private: number;
  downloads: Download[];
}

interface Problem {
  severity: string;
  problem: string;
  remedy: string;
  hosts?: Names;
  since_unix_ms?: number | null;
  download?: string | null;
}

interface Host {
  name: string;
  peer: string;
  address: string;
  zone: string;
  labels: Record<string, string>;
  version: string | null;
  state: string;
  down_since_unix_ms: number | null;
  load: {
    uptime_seconds: number;
    cache: CacheUse;
    downloads: number;
    rates: Origins & { to_peers: number };
    problems: number;
  } | null;
}

interface Content {
  name: string;
  kind: string;
  bytes: number;
  files: number;
  last_used_unix_ms: number;
  is_private: boolean;
  holders: Names;
  partial: Names;
}

interface Progress {
  state: string;
  done_bytes: number;
  wanted_bytes: number;
  bytes: Origins;
  rates: Origins;
}

interface Download extends Progress {
  id: string;
  name: string;
  part: string | null;
  length: number | null;
  hosts: { running: number; done: number; failed: number };
  began_unix_ms: number;
  explanation: string;
  error: string | null;
}

interface Downloader extends Progress {
  name: string;
  map: string;
  waiting_for: string | null;
  errors: { unix_ms: number; text: string }[];
}

interface Detail {
  download: Download;
  copies: number[];
  host_count: number;
  hosts: Downloader[];
}

interface Job {
  id: number;
  names: string[];
  pin: boolean;
  state: string;
  place: string;
  by: string;
  created_unix_ms: number;
  files: number;
  bytes: number;
  done_bytes: number;
  ready: number;
  wanted: number;
  error: string | null;
  forecast: { seconds: number; limit: string } | null;
  hosts: { name: string; problem: string | null }[];
}

interface Setting {
  key: string;
  value: string;
  zone: string | null;
}
interface Block {
  rule: string;
  reason: string;
  by: string;
  unix_ms: number;
}
interface AuditLine {
  unix_ms: number;
  who: string;
  via: string;
  what: string;
  refused: string | null;
}
interface Written {
  what: string;
  too_old: string[];
}

interface Status extends Origins {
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
