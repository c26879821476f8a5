"""What nodes send and store. Read ``records`` (the directory's values) first, then ``messages`` and
``rows`` (the store). ``structure`` and ``codec`` turn them into bytes, and ``versions`` says
which releases can read those."""
