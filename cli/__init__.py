"""The `concordat` command line tool. It talks to a node over HTTP, or reads ledger files.

Start at `main`, which maps each command to its module. The shared modules are:

    client          HTTP client and connection options
    contexts        what `concordat login` saves
    context_option  the --context option
    write_options   options and output of commands that write a record
    file_source     suggests and configures a file source, on the node's machine
    database_source the same for a database's table
    service_source  the same for a REST or SOAP service
    subject_fields  asks which fields hold the resident number, and checks their columns
    file_options    options for a source and its file settings
    time_options    options that take a local date or time
    prompts         interactive prompts, which options can replace
    proof_files     options and file handling of commands for proofs
    grant_text      grants and their terms as text
    terms           typed purposes and legal bases, and rows of terms
    output          --format and --output, tables, `CommandError` and `ExitCode`
    cells           values in JSON and CSV
    files           atomic replacement of output files
    errors          conversion of other exceptions to `CommandError`
    lazy_group      lazy loading of command modules
"""
