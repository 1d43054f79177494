//! `dockless`: a container registry without a dock, in one binary.

fn main() {
    dockless_cli::main(option_env!("SOURCE_COMMIT"))
}
