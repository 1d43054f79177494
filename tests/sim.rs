//! The complete registry on a simulated disk that loses power, fails and fills up.
//!
//! After each fault, four guarantees must hold: nothing acknowledged is missing, all served content matches its
//! digest, requests without acknowledgement had their full effect or none, and every blob file without a link is
//! listed as an orphan. [`check`] verifies them, [`cuts`] and [`faults`] interrupt every disk operation in turn (in
//! the quick tier, every third), and [`mutations`] shows that each sync and the order of the renames are necessary:
//! without them, a power cut violates a guarantee. In [`collecting`], clients push and delete at random while unused
//! content is removed, and the result is compared with the expected content.

mod check;
mod collecting;
mod cuts;
mod faults;
mod knowledge;
mod long_upload;
mod machine;
mod mutations;
mod scenario;
mod small_disk;
