// What every page of the console needs.
export { render } from "preact";
export { useEffect, useErrorBoundary, useId, useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
export { html } from "htm/preact";
export { LosslessNumber, parse, stringify } from "lossless-json";

import {
  Activity, ArrowDown, ArrowRight, ArrowUp, Bookmark, Check, ChevronLeft, ChevronRight, ChevronsUpDown, CircleAlert,
  Copy, Database, Download, Eye, Gauge, GitBranch, History, Info, KeyRound, Layers, ListFilter, LogOut, Menu, Moon, Pause,
  Play, Plug, Plus, RefreshCw, Search, Server, SquareTerminal, Sun, Table2, Trash2, TriangleAlert, Undo2, X,
} from "lucide";

export const icons = {
  Activity, ArrowDown, ArrowRight, ArrowUp, Bookmark, Check, ChevronLeft, ChevronRight, ChevronsUpDown, CircleAlert,
  Copy, Database, Download, Eye, Gauge, GitBranch, History, Info, KeyRound, Layers, ListFilter, LogOut, Menu, Moon, Pause,
  Play, Plug, Plus, RefreshCw, Search, Server, SquareTerminal, Sun, Table2, Trash2, TriangleAlert, Undo2, X,
};
