//! The cryptography of every TLS connection that Holdfast configures.

use rustls::crypto::{CryptoProvider, aws_lc_rs, ring};

/// ring, with the ciphers of aws-lc on a processor where those are faster.
///
/// Keys, signatures and random numbers stay with ring, because the generator of aws-lc first collects entropy from timing jitter.
/// That would delay every command.
#[expect(deprecated, reason = "ring lacks post-quantum key exchange")]
pub fn provider() -> CryptoProvider {
    let mut provider = ring::default_provider();
    if has_wide_aes() {
        provider.cipher_suites = aws_lc_rs::DEFAULT_CIPHER_SUITES.to_vec();
    }
    provider
}

/// Whether aws-lc uses its AVX-512 code for AES-GCM. Without that code, it is slower than ring.
fn has_wide_aes() -> bool {
    cfg_select! {
        target_arch = "x86_64" => {
            is_x86_feature_detected!("vaes")
                && is_x86_feature_detected!("vpclmulqdq")
                && is_x86_feature_detected!("avx512vl")
                && is_x86_feature_detected!("avx512bw")
                && is_x86_feature_detected!("avx512dq")
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Hosts with different processors, and those of earlier releases, must agree on a suite.
    #[test]
    fn both_libraries_offer_the_same_suites() {
        let names = |suites: &[rustls::SupportedCipherSuite]| Vec::from_iter(suites.iter().map(|suite| suite.suite()));

        assert_eq!(names(aws_lc_rs::DEFAULT_CIPHER_SUITES), names(ring::DEFAULT_CIPHER_SUITES));
        assert_eq!(names(&provider().cipher_suites), names(ring::DEFAULT_CIPHER_SUITES));
    }
}
